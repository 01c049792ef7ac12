package mirror

import (
	"context"
	"testing"
	"time"
)

// cut drops all data between a node and others, until the end of the test's script.
func cut(n *node, others ...*node) {
	end := time.Now().Add(2 * time.Minute)
	for _, other := range others {
		n.stallsUntil[other.index], other.stallsUntil[n.index] = end, end
	}
}

// timeUntilServed repeats a write at the current primary, as a host does.
func (w *world) timeUntilServed(limit time.Duration) time.Duration {
	start := time.Now()
	ctx, cancel := context.WithTimeout(w.ctx, limit)
	defer cancel()
	for ctx.Err() == nil {
		if p := w.active.running; p != nil && p.primary != nil && w.newBlockRequest(0, 1).write(ctx, false) == nil {
			break
		}
		w.pass(50 * time.Millisecond)
	}
	return time.Since(start)
}

func TestPrimaryThatIsCutOffHandsOver(t *testing.T) {
	for name, c := range map[string]struct {
		minCopies            int
		fail                 func(w *world, a, b, c *node)
		handovers, ejections int
	}{
		"from both mirrors": {2, func(_ *world, a, b, c *node) { cut(a, b, c) }, 1, 1},
		"and needs neither": {1, func(_ *world, a, b, c *node) { cut(a, b, c) }, 1, 1},
		"for large frames":  {2, func(_ *world, a, _, _ *node) { a.maxFrame = 1500 }, 1, -1},
		"from one, and later from the other": {2, func(w *world, a, b, c *node) {
			cut(a, b)
			w.mustWrite(0, 1)
			cut(a, c)
		}, 1, -1},
		"while it restarts": {2, func(w *world, a, b, c *node) { w.kill(a); cut(a, b, c); w.start(a) }, 1, -1},
		"from one mirror":   {2, func(_ *world, a, b, _ *node) { cut(a, b) }, 0, 1},
		"because both mirrors are dead": {1, func(w *world, _, b, c *node) {
			w.kill(b)
			w.kill(c)
		}, 0, 2},
		"because both mirrors' machines are dead": {1, func(w *world, a, b, c *node) {
			cut(a, b, c)
			w.after(2500*time.Millisecond, func() { w.markDown(b); w.markDown(c) })
		}, 0, 0},
		"not if both mirrors' disks hang": {1, func(_ *world, _, b, c *node) {
			b.hangsUntil, c.hangsUntil = time.Now().Add(time.Minute), time.Now().Add(time.Minute)
		}, 0, 2},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, c.minCopies, 8, func(t *testing.T, w *world, a, b, third *node) {
				clear(w.counts)
				c.fail(w, a, b, third)
				if waited := w.timeUntilServed(time.Minute); waited > 12*time.Second {
					t.Errorf("a host has waited for %s", waited)
				}
				w.pass(time.Minute)
				if w.counts["handovers"] != c.handovers || c.ejections >= 0 && w.counts["ejections"] != c.ejections {
					t.Errorf("the events are %v", w.counts)
				}
				a.maxFrame, b.isUp, third.isUp = 0, true, true
				w.start(b)
				w.start(third)
				w.publish()
			})
		})
	}
}

func TestPrimaryThatIsCutOffStaysIfTheClusterNamesNoSuccessor(t *testing.T) {
	inWorld(t, 1, 8, func(t *testing.T, w *world, a, b, c *node) {
		w.retainsCutOffPrimary = true
		cut(a, b, c)
		if waited := w.timeUntilServed(time.Minute); waited > 12*time.Second || w.counts["handovers"] > 0 {
			t.Errorf("a host has waited for %s, and the events are %v", waited, w.counts)
		}
	})
}

func TestPrimaryThatIsCutOffFromTheClusterTooKeepsItsTerm(t *testing.T) {
	inWorld(t, 2, 8, func(t *testing.T, w *world, a, b, c *node) {
		cut(a, b, c)
		primary := a.running.primary
		a.isolatedUntil = time.Now().Add(time.Minute)
		if w.timeUntilServed(50 * time.Second); primary.ctx.Err() != nil {
			t.Errorf("the primary has stopped: %v", context.Cause(primary.ctx))
		}
	})
}

func TestMirrorsThatLagTogetherCanBothTakeOver(t *testing.T) {
	inWorld(t, 2, 8, func(t *testing.T, w *world, a, b, c *node) {
		w.retainsCutOffPrimary = true
		cut(a, b, c)
		if w.timeUntilServed(30 * time.Second); !b.canTakeOver() || !c.canTakeOver() {
			t.Errorf("a mirror cannot take over, although no write was acknowledged without it; the events are %v", w.counts)
		}
	})
}
