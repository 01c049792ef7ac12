// Package calls provides the locking, cancellation, error wrapping and metrics that all pool
// drivers share.
//
// A call runs under its replica's lock. A cancelled context makes the caller stop waiting but does
// not stop the work, so hung storage cannot block callers. Errors name the replica and the
// operation, and wrap the cairn sentinel that matches the operating system's error.
//
// The package does not know how replicas are stored, and leaves the interpretation of tool messages
// to the drivers.
package calls

import (
	"context"
	"fmt"
	"sync"

	"github.com/cairn-storage/cairn"
)

// Calls tracks the calls in progress on one pool, each of which runs in its own goroutine. The zero
// value is ready to use.
type Calls struct {
	Pool cairn.PoolID // pool ID for error messages

	mu      sync.Mutex
	locks   map[string]*lock
	working int           // number of calls in progress
	idle    chan struct{} // closed when working drops to 0; nil unless Wait needs it
	counts  callMetrics
}

// lock is a mutex whose acquisition can be cancelled.
type lock struct {
	taken chan struct{} // contains one element while the lock is held
	users int           // number of holders and waiters; the lock is deleted at 0
	// abandoned is closed when the last holder whose caller stopped waiting finishes. May be nil.
	abandoned <-chan struct{}
}

// Do runs f while holding the lock named key; an empty key takes no lock. If ctx is done first, Do
// returns ctx.Err() immediately. f keeps running and holds the lock until it returns, so the next
// call with the same key waits until the outcome is known.
func Do[T any](ctx context.Context, c *Calls, key string, f func() (T, error)) (T, error) {
	var none T
	release, err := c.acquireLock(ctx, key)
	if err != nil {
		return none, fmt.Errorf("wait for an earlier call: %w", err)
	}
	type result struct {
		value    T
		err      error
		panicked any
	}
	done, finished := make(chan result, 1), make(chan struct{})
	c.addWorking(1)
	go func() {
		defer c.addWorking(-1)
		defer release()
		defer close(finished)
		var r result
		defer func() {
			// Recover a panic and pass it to the caller's goroutine, where it fails only one
			// reconciliation attempt. In this goroutine it would crash the process.
			r.panicked = recover()
			done <- r
		}()
		r.value, r.err = f()
	}()
	select {
	case r := <-done:
		if r.panicked != nil {
			panic(r.panicked)
		}
		return r.value, r.err
	case <-ctx.Done():
		c.markAbandoned(key, finished)
		return none, ctx.Err()
	}
}

// WithLock runs f in the calling goroutine while holding the lock named key. It is for a part of a
// Change, which must not finish, and release the replica's lock, while f is still running.
func (c *Calls) WithLock(ctx context.Context, key string, f func() error) error {
	release, err := c.acquireLock(ctx, key)
	if err != nil {
		return fmt.Errorf("wait for an earlier call: %w", err)
	}
	defer release()
	return f()
}

// markAbandoned records that no caller waits for the call that holds the lock named key.
func (c *Calls) markAbandoned(key string, finished <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if k := c.locks[key]; k != nil && !isClosed(finished) {
		k.abandoned = finished
	}
}

// abandonedCall returns a channel that is closed when the abandoned call that holds the lock named
// key finishes. It returns nil if there is no such call.
func (c *Calls) abandonedCall(key string) <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if k := c.locks[key]; k != nil && !isClosed(k.abandoned) {
		return k.abandoned
	}
	return nil
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// Wait blocks until all calls have finished, including those whose callers have stopped waiting.
// Unlike a sync.WaitGroup, it tolerates a call that starts meanwhile, as when a pool is removed.
func (c *Calls) Wait() {
	c.mu.Lock()
	if c.working > 0 && c.idle == nil {
		c.idle = make(chan struct{})
	}
	idle := c.idle
	c.mu.Unlock()
	if idle != nil {
		<-idle
	}
}

func (c *Calls) addWorking(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.working += n; c.working == 0 && c.idle != nil {
		close(c.idle)
		c.idle = nil
	}
}

func (c *Calls) acquireLock(ctx context.Context, key string) (release func(), err error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if key == "" {
		return func() {}, nil
	}
	k := c.addLockRef(key)
	select {
	case k.taken <- struct{}{}:
		return func() { <-k.taken; c.dropLockRef(key, k) }, nil
	case <-ctx.Done():
		c.dropLockRef(key, k)
		return nil, ctx.Err()
	}
}

func (c *Calls) addLockRef(key string) *lock {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.locks == nil {
		c.locks = make(map[string]*lock)
	}
	k := c.locks[key]
	if k == nil {
		k = &lock{taken: make(chan struct{}, 1)}
		c.locks[key] = k
	}
	k.users++
	return k
}

func (c *Calls) dropLockRef(key string, k *lock) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if k.users--; k.users == 0 {
		delete(c.locks, key)
	}
}
