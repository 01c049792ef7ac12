package webdav

import (
	"context"
	"sync"
)

// gate admits any number of callers concurrently. A holder blocks new callers and waits until all
// admitted ones have left. Unlike a sync.RWMutex, a gate honors contexts, and holders do not
// exclude each other. The zero value is an open gate.
type gate struct {
	mu      sync.Mutex
	inside  int
	holders int
	waiting int           // number of callers blocked in enter
	changed chan struct{} // closed at the next state change; nil if no goroutine is waiting
}

// enter waits until the gate has no holders. The caller must call leave after a successful enter.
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

// tryEnter enters the gate and returns true, unless the gate is held.
func (g *gate) tryEnter() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.holders > 0 {
		return false
	}
	g.inside++
	return true
}

// isOccupied reports whether any caller has entered the gate and not yet left.
func (g *gate) isOccupied() bool {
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

// closeAndDrain holds the gate: it blocks new callers immediately and returns when all admitted
// ones have left. release may be called more than once. If ctx is done first, the gate is not held.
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
