package mirror

import (
	"slices"
	"testing"
	"time"
)

// Each case takes a replica back in time without a reboot. inWorld checks that no write is lost.
func TestRolledBackReplicaCatchesUp(t *testing.T) {
	for name, rollBack := range map[string]func(n *node, earlier *diskContents){
		"image of the running pool": func(n *node, earlier *diskContents) { n.diskContents = *earlier },
		"copy of the data alone":    func(n *node, earlier *diskContents) { n.data, n.copies = earlier.data, 1 },
		"truncation": func(n *node, _ *diskContents) {
			n.data = medium[uint32]{}
			n.grow(blockSize)
		},
	} {
		for index, role := range []string{"primary", "mirror"} {
			t.Run(name+"/"+role, func(t *testing.T) {
				inWorld(t, 2, 64, func(_ *testing.T, w *world, _, _, _ *node) {
					n := w.nodes[index]
					earlier := n.image()
					w.mustWrite(40, 1)
					w.pass(2 * time.Minute)
					w.kill(n)
					w.pass(time.Second)
					rollBack(n, earlier)
					w.start(n)
				})
			})
		}
	}
}

func TestFailedSyncIsRememberedIfDiskCannotRecordIt(t *testing.T) {
	inWorld(t, 2, 16, func(t *testing.T, w *world, _, b, _ *node) {
		w.markDown(b)
		w.pass(time.Second)
		r, metadata := b.running.replica, b.metadata.image()
		b.failures = 2
		w.mu.Unlock()
		err := r.sync()
		w.mu.Lock()
		w.kill(b)
		b.metadata = metadata
		w.start(b)
		w.pass(time.Second)
		if err == nil || b.running.replica == nil || b.condition() != suspect || b.hasLossFlag {
			t.Errorf("sync: %v; after a restart, the condition is %d and the flag is %t", err, b.condition(), b.hasLossFlag)
		}
		b.isUp = true
		w.publish()
	})
}

// After a power failure all replicas are suspect, and have the same settled era.
func TestCopiedPrimaryDoesNotOverwriteSuspectMirrors(t *testing.T) {
	for name, areMirrorsLate := range map[string]bool{"all start together": false, "the mirrors start late": true} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 2, 16, func(t *testing.T, w *world, a, b, c *node) {
				earlier := a.image()
				w.mustWrite(3, 1)
				w.pass(2 * time.Minute)
				want := b.image().data.disk
				for _, n := range w.nodes {
					w.cutPower(n)
				}
				a.data, a.copies = earlier.data, 1
				if areMirrorsLate {
					w.markDown(b)
					w.markDown(c)
					w.start(a)
					w.pass(5 * time.Second)
					w.kill(a)
				}
				for _, n := range w.nodes {
					n.isUp = true
					w.start(n)
				}
				w.publish()
				if w.mustRecover(); !slices.Equal(a.data.cache, want) {
					t.Errorf("the volume has %v, want %v", a.data.cache, want)
				}
			})
		})
	}
}

func TestIntactImageDoesNotOverwriteSuspectReplicas(t *testing.T) {
	for index, role := range []string{"primary", "mirror"} {
		t.Run(role, func(t *testing.T) {
			inWorld(t, 2, 16, func(t *testing.T, w *world, a, _, c *node) {
				restored := w.nodes[index]
				earlier := restored.image()
				w.pass(2 * time.Minute)
				w.mustWrite(3, 1)
				w.pass(2 * time.Minute)
				want := c.image().data.disk
				w.kill(restored)
				restored.diskContents = *earlier
				restored.isImage = true
				for _, n := range w.nodes {
					if n != restored {
						w.cutPower(n)
					}
				}
				for _, n := range w.nodes {
					w.start(n)
				}
				if w.mustRecover(); !slices.Equal(a.data.cache, want) {
					t.Errorf("the volume has %v, want %v", a.data.cache, want)
				}
			})
		})
	}
}
