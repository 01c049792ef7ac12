package export

import (
	"context"
	"fmt"

	"golang.org/x/sync/semaphore"

	"github.com/cairn-storage/cairn"
)

// MaxPayload limits the data of one request, and of all in-flight requests of a session.
const MaxPayload = 32 << 20

// Host is the protocol's side of a session. Its methods must not block.
type Host interface {
	// IsRevoked reports whether the settings no longer grant the session's access.
	IsRevoked(*Settings) bool
	// MustReconnectToGrow reports whether the volume has grown, and a new session tells the host so.
	MustReconnectToGrow() bool
	// HasLeft reports whether the host no longer waits for its in-flight requests.
	HasLeft() bool
	// Interrupt makes the host repeat its unacknowledged requests in another session.
	Interrupt()
}

// Session is one host's access to a volume.
type Session struct {
	Host Host
	// Budget has MaxPayload units. Each in-flight request must hold at least one; see Table.Suspend.
	Budget *semaphore.Weighted

	ctx    context.Context
	cancel context.CancelFunc
	volume *Volume
	done   chan struct{}
}

// NewSession returns a session that has not started. It is aborted when ctx is done.
func (v *Volume) NewSession(ctx context.Context, host Host) *Session {
	s := &Session{Host: host, Budget: semaphore.NewWeighted(MaxPayload), volume: v, done: make(chan struct{})}
	s.ctx, s.cancel = context.WithCancel(ctx)
	return s
}

// Context is done once the session is aborted.
func (s *Session) Context() context.Context { return s.ctx }

// Start registers the session. It returns false if the volume is closed, is at its session limit, or
// no longer grants the access. Call End in any case.
func (s *Session) Start() bool {
	v := s.volume
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.closed || len(v.sessions) >= MaxSessions || v.settings.Load().revokes(s) {
		return false
	}
	v.sessions[s] = struct{}{}
	if v.paused != nil && s.Budget.TryAcquire(MaxPayload) {
		v.paused[s] = struct{}{}
	}
	return true
}

// AwaitRevoked waits for the requests of revoked hosts, which must not follow those of this session.
// It fails only if the session is aborted.
func (s *Session) AwaitRevoked() error {
	return s.volume.CloseSessions(s.ctx, s.volume.settings.Load().revokes)
}

// Abort cancels the session's requests, without waiting for them.
func (s *Session) Abort() {
	s.cancel()
	s.Host.Interrupt()
}

// End reports that the session's last request has finished.
func (s *Session) End() {
	s.cancel()
	v := s.volume
	v.mu.Lock()
	defer v.mu.Unlock()
	delete(v.sessions, s)
	delete(v.paused, s)
	close(s.done)
}

// isBusy reports whether a request is in flight, or Suspend has paused the session.
func (s *Session) isBusy() bool {
	if !s.Budget.TryAcquire(MaxPayload) {
		return true
	}
	s.Budget.Release(MaxPayload)
	return false
}

func (t *Settings) revokes(s *Session) bool { return s.Host.IsRevoked(t) }

// isFull reports whether the volume has reached its session limit.
func (v *Volume) isFull() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return len(v.sessions) >= MaxSessions
}

// CloseAbandoned prepares for a new session, and reports whether the volume is below its limit.
func (v *Volume) CloseAbandoned(ctx context.Context) bool {
	if v.isFull() && !v.closeAbandoned(ctx) {
		return false
	}
	v.cancelAbandonedWrites(ctx)
	return true
}

// closeAbandoned closes the sessions whose clients have left while requests wait, for example for
// mirrors. It reports whether the volume is then below its session limit.
func (v *Volume) closeAbandoned(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, DrainTimeout)
	defer cancel()
	// A session whose request hangs in the disk still counts, because it occupies a thread.
	_ = v.CloseSessions(ctx, func(s *Session) bool { return s.Host.HasLeft() })
	return !v.isFull()
}

// spaceLimiter is a primary that holds writes back while its pools are full.
type spaceLimiter interface{ WaitsForSpace() bool }

// cancelAbandonedWrites closes abandoned sessions while writes wait for space. Those writes would
// block group snapshots, and the reads and trims with which another host frees space.
func (v *Volume) cancelAbandonedWrites(ctx context.Context) {
	if limiter, ok := v.settings.Load().Spec.Primary.(spaceLimiter); ok && limiter.WaitsForSpace() {
		v.closeAbandoned(ctx)
	}
}

// isOpen reports whether the volume accepts new sessions.
func (v *Volume) isOpen() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return !v.closed
}

// shutdown rejects new sessions, closes the existing ones, and waits for their in-flight
// requests.
func (v *Volume) shutdown(ctx context.Context) error {
	v.mu.Lock()
	v.closed = true
	v.mu.Unlock()
	return v.CloseSessions(ctx, func(*Session) bool { return true })
}

// abortSessions closes the sessions that match, and returns them.
func (v *Volume) abortSessions(match func(*Session) bool) (aborted []*Session) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for s := range v.sessions {
		if match(s) {
			s.Abort()
			aborted = append(aborted, s)
		}
	}
	return aborted
}

// CloseSessions closes the sessions that match, and waits for their in-flight requests.
func (v *Volume) CloseSessions(ctx context.Context, match func(*Session) bool) error {
	for _, s := range v.abortSessions(match) {
		select {
		case <-s.done:
		case <-ctx.Done():
			return fmt.Errorf("requests in progress: %w: %w", cairn.ErrTimeout, ctx.Err())
		}
	}
	return nil
}
