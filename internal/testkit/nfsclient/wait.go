package nfsclient

import (
	"context"
	"fmt"
	"sync"
	"time"
)

const retryDelay = 50 * time.Millisecond

// latest contains the current connection or session, and is empty while that is being replaced.
type latest[T any] struct {
	mu    sync.Mutex
	value *T
	cause error         // reason why value is nil
	ready chan struct{} // closed by set; nil without waiters
}

func (l *latest[T]) set(value *T) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.value, l.cause = value, nil
	if l.ready != nil {
		close(l.ready)
		l.ready = nil
	}
}

// clear removes old, unless it has already been replaced.
func (l *latest[T]) clear(old *T, cause error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.value == old {
		l.value, l.cause = nil, cause
	}
}

func (l *latest[T]) await(ctx context.Context) (*T, error) {
	for {
		l.mu.Lock()
		if l.value == nil && l.ready == nil {
			l.ready = make(chan struct{})
		}
		value, cause, ready := l.value, l.cause, l.ready
		l.mu.Unlock()
		if ctx.Err() != nil {
			return nil, timeoutError(ctx, cause)
		}
		if value != nil {
			return value, nil
		}
		select {
		case <-ready:
		case <-ctx.Done():
		}
	}
}

// timeoutError only quotes the last failure, which is not the result of the call.
func timeoutError(ctx context.Context, last error) error {
	if last == nil {
		return context.Cause(ctx)
	}
	return fmt.Errorf("%w (last failure: %v)", context.Cause(ctx), last)
}

// pause delays the retry after a failure.
func pause(ctx context.Context, failure error) error {
	select {
	case <-time.After(retryDelay):
		return nil
	case <-ctx.Done():
		return timeoutError(ctx, failure)
	}
}

// Weights for semaphore.acquire.
const shared, exclusive = 1, maxSlots

// semaphore is a read-write lock whose waiters can be cancelled.
type semaphore struct{ queue, tokens chan struct{} }

func newSemaphore() semaphore {
	return semaphore{make(chan struct{}, 1), make(chan struct{}, exclusive)}
}

func (s semaphore) acquire(ctx context.Context, weight int) error {
	select {
	case s.queue <- struct{}{}:
		defer func() { <-s.queue }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	for i := range weight {
		select {
		case s.tokens <- struct{}{}:
		case <-ctx.Done():
			s.release(i)
			return context.Cause(ctx)
		}
	}
	return nil
}

func (s semaphore) release(weight int) {
	for range weight {
		<-s.tokens
	}
}
