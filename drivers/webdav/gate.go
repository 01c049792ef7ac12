package webdav

import (
	"context"
	"sync"
)

// gate tracks operations in progress, any number of which may run concurrently. closeAndDrain
// blocks new operations and waits for the running ones. Unlike a sync.RWMutex, a gate honors
// contexts, and several callers may keep it closed at once. The zero value is an open gate.
type gate struct {
	mu      sync.Mutex
	inside  int
	holders int
	waiting int           // number of callers blocked in enter
	changed chan struct{} // closed at the next state change; nil if no goroutine is waiting
}

// enter waits until no closeAndDrain call blocks new operations, and then registers one. After
// success, the caller must call leave.
func (g *gate) enter(ctx context.Context) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.waiting++
	err := g.waitUntil(ctx, func() bool { return g.holders == 0 })
	g.waiting--
	if err != nil {
		return err
	}
	g.inside++
	return nil
}

// tryEnter registers an operation and returns true, unless closeAndDrain has blocked new
// operations.
func (g *gate) tryEnter() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.holders > 0 {
		return false
	}
	g.inside++
	return true
}

// hasActiveOperations reports whether any operation has called enter and has not yet called leave.
func (g *gate) hasActiveOperations() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.inside > 0
}

func (g *gate) leave() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.inside--
	g.wakeWaiters()
}

// closeAndDrain blocks new operations until release is called, and returns when all running ones
// have finished. release may be called more than once. If ctx is done first, it unblocks new
// operations again.
func (g *gate) closeAndDrain(ctx context.Context) (release func(), err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.holders++
	if err := g.waitUntil(ctx, func() bool { return g.inside == 0 }); err != nil {
		g.holders--
		g.wakeWaiters()
		return nil, err
	}
	return sync.OnceFunc(func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.holders--
		g.wakeWaiters()
	}), nil
}

// waitUntil blocks until ready returns true or ctx is done. The caller must hold g.mu, which is
// released while waiting.
func (g *gate) waitUntil(ctx context.Context, ready func() bool) error {
	for !ready() {
		if g.changed == nil {
			g.changed = make(chan struct{})
		}
		changed := g.changed
		g.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
		}
		g.mu.Lock()
		if err := ctx.Err(); err != nil && !ready() {
			return err
		}
	}
	return nil
}

func (g *gate) wakeWaiters() {
	if g.changed != nil {
		close(g.changed)
		g.changed = nil
	}
}
