package plugin

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/errs"
)

// maxWait is how long a caller waits at most. Only a response gives the user an event.
const maxWait = 40 * time.Second

// calls runs one changing call at a time for each object. A call that outlasts its caller
// continues, and its caller learns which step it is in.
type calls struct {
	timeout time.Duration
	log     *slog.Logger

	mu      sync.Mutex
	running map[string]*call // by lockKey
}

type call struct {
	method    string
	startedAt time.Time
	step      atomic.Pointer[string]
	done      chan struct{}
}

func (c *call) String() string {
	text := fmt.Sprintf("%s has been running for %s", c.method, time.Since(c.startedAt).Round(time.Second))
	if step := c.step.Load(); step != nil {
		text += ": " + *step
	}
	return text
}

type callKey struct{}

// Step records what the call is about to wait for.
func Step(ctx context.Context, format string, args ...any) {
	if c, ok := ctx.Value(callKey{}).(*call); ok {
		c.step.Store(new(fmt.Sprintf(format, args...)))
	}
}

// lockKey returns the object that a request changes, or "" if it changes nothing.
func lockKey(request any) string {
	switch r := request.(type) {
	case *csi.ValidateVolumeCapabilitiesRequest, *csi.ControllerGetVolumeRequest, *csi.ControllerGetVolumeHealthRequest,
		*csi.NodeGetVolumeStatsRequest, *csi.NodeGetVolumeHealthRequest:
		return ""
	case interface{ GetVolumeId() string }:
		return r.GetVolumeId()
	case interface{ GetName() string }:
		return r.GetName()
	case *csi.DeleteSnapshotRequest:
		return r.GetSnapshotId()
	case *csi.DeleteVolumeGroupSnapshotRequest:
		return r.GetGroupSnapshotId()
	}
	return ""
}

func (c *calls) intercept(ctx context.Context, request any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	limit := maxWait
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)*9/10) // The caller must still receive the reason.
	}
	wait, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	key, current := lockKey(request), &call{method: path.Base(info.FullMethod), done: make(chan struct{})}
	if err := c.acquire(wait, key, current); err != nil {
		return nil, err
	}
	var response any
	var err error
	go func() {
		defer c.release(key, current)
		work, cancel := context.WithTimeout(context.WithValue(context.WithoutCancel(ctx), callKey{}, current), c.timeout)
		defer cancel()
		response, err = handle(work, request)
		if err != nil && work.Err() != nil {
			err = status.Errorf(codes.DeadlineExceeded, "%s: %v", current, err)
		}
		// This is the only record of a call whose caller has given up.
		if err = toStatus(err); err != nil {
			c.log.Warn("call failed", "method", current.method, "object", key, "error", err)
		} else if key != "" {
			c.log.Info("call succeeded", "method", current.method, "object", key, "took", time.Since(current.startedAt))
		}
	}()
	select {
	case <-current.done:
		return response, err
	case <-wait.Done():
		return nil, status.Error(codes.DeadlineExceeded, current.String())
	}
}

func (c *calls) acquire(ctx context.Context, key string, next *call) error {
	for {
		c.mu.Lock()
		next.startedAt = time.Now()
		holder := c.running[key]
		if holder == nil && key != "" {
			c.running[key] = next
		}
		c.mu.Unlock()
		if holder == nil {
			return nil
		}
		select {
		case <-holder.done:
		case <-ctx.Done():
			return status.Errorf(codes.Aborted, "an earlier %s", holder)
		}
	}
}

func (c *calls) release(key string, finished *call) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.running, key)
	close(finished.done)
}

// toStatus converts an error to the code that the CSI specification expects for it.
func toStatus(err error) error {
	if err == nil {
		return nil
	}
	s := status.Convert(errs.ToStatus(err))
	code, message := s.Code(), s.Message()
	switch {
	case errors.Is(err, cairn.ErrNotSupported): // Unimplemented would refer to the whole method.
		code = codes.InvalidArgument
	case errors.Is(err, cairn.ErrUnknownOutcome), code == codes.Canceled: // The sidecars must repeat the call.
		code = codes.Unavailable
	case errors.Is(err, cairn.ErrStale):
		code = codes.Aborted
	case errors.Is(err, cairn.ErrUnauthenticated):
		message += "; an administrator must put a new client configuration from cairn user create into the driver's Secret"
	}
	for _, redundant := range []error{cairn.ErrInvalid, cairn.ErrPrecondition} {
		message = strings.TrimSuffix(message, ": "+redundant.Error())
	}
	return status.Error(code, message)
}

// Require returns an error if a field of a request is empty.
func Require(field, value string) error {
	if value == "" {
		return fmt.Errorf("%s: is missing: %w", field, cairn.ErrInvalid)
	}
	return nil
}
