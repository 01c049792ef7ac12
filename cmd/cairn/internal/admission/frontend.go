package admission

import (
	"context"
	"fmt"
	"sync"

	"golang.org/x/time/rate"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
)

// FrontEnds limits calls from the web console and the JSON API. It uses the same limits as the gRPC
// port, but separate counters. Pass only the names of authenticated users to its methods.
type FrontEnds struct {
	mu    sync.Mutex
	calls int
	users map[string]*frontEndUser
}

type frontEndUser struct {
	calls    int
	buffered int64
	rate     *rate.Limiter
}

// getOrAddUserLocked returns a user's counters, creating them if needed. The caller must hold f.mu.
func (f *FrontEnds) getOrAddUserLocked(name string) *frontEndUser {
	if f.users == nil {
		f.users = make(map[string]*frontEndUser)
	}
	if f.users[name] == nil {
		f.users[name] = &frontEndUser{rate: rate.NewLimiter(userBytesPerSecond, userBytesPerSecond)}
	}
	return f.users[name]
}

// AcquireCallSlot reserves a slot for one call. The caller must call release exactly once.
func (f *FrontEnds) AcquireCallSlot(name string) (release func(), err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	user := f.getOrAddUserLocked(name)
	switch {
	case user.calls >= maxCallsPerUser:
		return nil, fmt.Errorf("user %s: has %d calls in progress, which is the limit; try again later: %w", name, user.calls, cairn.ErrUnavailable)
	case f.calls >= maxCalls:
		return nil, fmt.Errorf("node: has %d calls in progress, which is the limit; try again later: %w", f.calls, cairn.ErrUnavailable)
	}
	f.calls, user.calls = f.calls+1, user.calls+1
	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.calls, user.calls = f.calls-1, user.calls-1
	}, nil
}

// AdmitRequest rejects a request that is too large, and delays one that exceeds the user's rate
// limit.
func (f *FrontEnds) AdmitRequest(ctx context.Context, name string, request proto.Message) error {
	size := proto.Size(request)
	if size > maxRequestBytes {
		return fmt.Errorf("request: has %d bytes, at most %d are allowed: %w", size, maxRequestBytes, cairn.ErrInvalid)
	}
	if size > 2*maxFields { // Each field takes at least two bytes, so a smaller message cannot exceed maxFields.
		data, err := proto.Marshal(request)
		if err != nil {
			return fmt.Errorf("request: %w: %w", err, cairn.ErrInvalid)
		}
		if err := checkFieldCount(data, request.ProtoReflect().Descriptor()); err != nil {
			return err
		}
	}
	f.mu.Lock()
	limiter := f.getOrAddUserLocked(name).rate
	f.mu.Unlock()
	if err := ctx.Err(); err != nil { // Do not report the caller's expired deadline as a rate limit.
		return fmt.Errorf("request: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, receiveTimeout)
	defer cancel()
	if err := limiter.WaitN(ctx, size); err != nil {
		return fmt.Errorf("user %s: sends more than %s/s (%w); try again later: %w", name, cairn.FormatSize(userBytesPerSecond), err, cairn.ErrUnavailable)
	}
	return nil
}

// ReserveBufferMemory counts a request or response buffer against the user's memory budget. The
// caller must call release exactly once.
func (f *FrontEnds) ReserveBufferMemory(name string, bytes int64) (release func(), err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	user := f.getOrAddUserLocked(name)
	if user.buffered+bytes > maxUnsentBytes {
		return nil, fmt.Errorf("user %s: has %s of requests and responses in transit; try again later: %w", name, cairn.FormatSize(user.buffered), cairn.ErrUnavailable)
	}
	user.buffered += bytes
	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		user.buffered -= bytes
	}, nil
}
