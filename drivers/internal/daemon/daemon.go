// Package daemon starts the supervisor of a protocol server on demand, and suspends it while the
// server must not run.
package daemon

import (
	"context"
	"fmt"
	"sync"

	"github.com/cairn-storage/cairn"
)

// Switch runs a supervisor from Start until Close, except between Suspend and Resume. At most one
// supervisor runs at a time.
type Switch struct {
	// Supervise keeps the server running until ctx is done, and returns when it has exited.
	Supervise func(ctx context.Context)

	mu                         sync.Mutex
	started, suspended, closed bool
	cancel                     context.CancelFunc // nil unless the supervisor should run
	done                       chan struct{}      // closed when the newest supervisor has returned
}

// Start starts the supervisor, or makes Resume start it. Further calls do nothing.
func (s *Switch) Start() { s.set(&s.started, true) }

// Suspend stops the supervisor and waits for it. It returns cairn.ErrTimeout if ctx is done first.
func (s *Switch) Suspend(ctx context.Context) error {
	done := s.set(&s.suspended, true)
	if done == nil {
		return nil
	}
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("has not exited: %w: %w", cairn.ErrTimeout, context.Cause(ctx))
	}
}

// Resume undoes Suspend, and reports whether Start has been called.
func (s *Switch) Resume() (started bool) {
	s.set(&s.suspended, false)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.started
}

// Close stops the supervisor permanently and waits for it.
func (s *Switch) Close() {
	if done := s.set(&s.closed, true); done != nil {
		<-done
	}
}

// set changes a flag, starts or cancels the supervisor accordingly, and returns s.done.
func (s *Switch) set(flag *bool, value bool) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	*flag = value
	switch wanted := s.started && !s.suspended && !s.closed; {
	case !wanted && s.cancel != nil:
		s.cancel()
		s.cancel = nil
	case wanted && s.cancel == nil:
		ctx, cancel := context.WithCancel(context.Background())
		previous, done := s.done, make(chan struct{})
		s.cancel, s.done = cancel, done
		go func() {
			defer close(done)
			if previous != nil {
				<-previous
			}
			s.Supervise(ctx)
		}()
	}
	return s.done
}
