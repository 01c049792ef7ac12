package mirror

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

const sectorsPerBlock = blockSize / sectorSize

// inWorld runs a script with the world locked, once the replicas a, b and c are members and have
// settled a volume that is full of data. Afterwards it checks that they are equal members again.
func inWorld(t *testing.T, minCopies, blocks int, script func(t *testing.T, w *world, a, b, c *node)) {
	t.Helper()
	inWorldWith(t, setup{minCopies: minCopies}, blocks, script)
}

// inWorldWith is like inWorld, and completes a setup.
func inWorldWith(t *testing.T, s setup, blocks int, script func(t *testing.T, w *world, a, b, c *node)) {
	t.Helper()
	s.seed, s.initialSize, s.regionSize, s.sumCacheSize = 1, int64(blocks)*blockSize, 16*blockSize, 1<<20
	s.diskDelay, s.netDelay, s.raftDelay = 100*time.Microsecond, 100*time.Microsecond, 2*time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, s)
		defer w.close()
		defer w.lock()()
		w.mustRecover()
		w.mustWrite(0, blocks)
		w.pass(2 * time.Minute)
		script(t, w, w.nodes[0], w.nodes[1], w.nodes[2])
		w.pass(time.Minute)
		w.checkAtRest()
	})
}

// pass lets virtual time pass.
func (w *world) pass(d time.Duration) { w.sleepUnlocked(w.ctx, d) }

func (w *world) mustRecover() *Primary {
	w.t.Helper()
	w.pass(100 * time.Millisecond)
	p := w.awaitMembers()
	if p == nil {
		w.t.FailNow()
	}
	return p.primary
}

func (w *world) newBlockRequest(block, count int) *request {
	return w.active.running.newRequest(block*sectorsPerBlock, count*sectorsPerBlock)
}

func (w *world) mustWrite(block, count int) {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.ctx, time.Minute)
	defer cancel()
	if err := w.newBlockRequest(block, count).write(ctx, false); err != nil {
		w.t.Fatal(err)
	}
}

// startWrite starts a write whose outcome does not matter.
func (w *world) startWrite(block int) {
	w.after(0, func() { _ = w.newBlockRequest(block, 1).write(w.ctx, false) })
	w.pass(10 * time.Millisecond)
}

// longestWrite writes and flushes for some time, and returns the longest wait for both.
func (w *world) longestWrite(d time.Duration) (longest time.Duration) {
	w.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); w.pass(50 * time.Millisecond) {
		start := time.Now()
		w.mustWrite(0, 1)
		if err := w.newBlockRequest(0, 0).flush(w.ctx); err != nil {
			w.t.Fatal(err)
		}
		longest = max(longest, time.Since(start))
	}
	return longest
}

func statusOf(p *Primary, n *node) MirrorStatus {
	all := p.Status()
	return all[slices.IndexFunc(all, func(s MirrorStatus) bool { return s.Replica == n.id })]
}

func TestFailedMirrorDelaysHostsForOneTimeout(t *testing.T) {
	soon := func() time.Time { return time.Now().Add(20 * time.Second) }
	for name, fail := range map[string]func(w *world, a, b *node){
		"disk hangs":             func(_ *world, _, b *node) { b.hangsUntil = soon() },
		"disk is full":           func(_ *world, _, b *node) { b.fullUntil = soon() },
		"requests are lost":      func(_ *world, a, b *node) { a.stallsUntil[b.index] = soon() },
		"responses are lost":     func(_ *world, a, b *node) { b.stallsUntil[a.index] = soon() },
		"syncs slowly on return": func(w *world, _, b *node) { w.kill(b); w.start(b); b.syncTime = 5 * time.Second },
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 2, 16, func(t *testing.T, w *world, a, b, _ *node) {
				fail(w, a, b)
				if longest := w.longestWrite(15 * time.Second); longest > 1120*time.Millisecond {
					t.Errorf("a host has waited for %s", longest)
				}
				if s := statusOf(a.running.primary, b); s.IsMember || s.Err == nil {
					t.Errorf("the mirror's status is %+v", s)
				}
				b.syncTime = 0
			})
		})
	}
}

func TestHostsDoNotWaitForFirstSyncOfCopies(t *testing.T) {
	inWorld(t, 2, 16, func(t *testing.T, w *world, _, b, _ *node) {
		w.kill(b)
		w.start(b)
		b.syncTime = 5 * time.Second
		w.after(2*time.Second, func() { b.syncTime = 0 })
		if longest := w.longestWrite(6 * time.Second); longest > 50*time.Millisecond || !b.isMember {
			t.Errorf("a host has waited for %s; the mirror is a member: %t", longest, b.isMember)
		}
	})
}

func TestWriteThatHasWaitedLongDoesNotEjectJoiningMirror(t *testing.T) {
	inWorld(t, 3, 16, func(_ *testing.T, w *world, _, b, _ *node) {
		b.hangsUntil, b.syncTime = time.Now().Add(15*time.Second), 500*time.Millisecond
		w.mustWrite(0, 1)
	})
}

func TestHungPrimaryHandsOver(t *testing.T) {
	inWorld(t, 2, 16, func(t *testing.T, w *world, a, _, _ *node) {
		a.hangsUntil = time.Now().Add(time.Minute)
		w.startWrite(0)
		if w.pass(12 * time.Second); w.active == a {
			t.Fatal("the primary has not handed over")
		}
		w.mustWrite(0, 1)
	})
}

func TestSuccessorWithHungDiskHandsOver(t *testing.T) {
	inWorld(t, 1, 16, func(t *testing.T, w *world, a, b, c *node) {
		b.hangsUntil = time.Now().Add(time.Minute)
		w.markDown(a)
		w.failOver(b)
		if w.pass(13 * time.Second); w.active != c {
			t.Fatal("the successor has not handed over")
		}
		w.mustWrite(0, 1)
		a.isUp = true
		w.publish()
	})
}

func TestCatchingUpSendsOnlyChangedBlocks(t *testing.T) {
	const blocks = 1024
	failOver := func(w *world, to *node) { w.markDown(w.active); w.failOver(to); w.pass(time.Second) }
	for name, c := range map[string]struct {
		// stride is the distance of the changed blocks. Each region has 16 blocks.
		stride, changed int
		// maxCompared limits the blocks that the replicas read.
		maxCompared int64
		leave       func(w *world, a, b, c *node) (absent *node)
	}{
		"mirror is shut down": {32, 32, blocks / 2, func(w *world, _, b, _ *node) *node { w.shutDown(b); return b }},
		"mirror is killed":    {32, 32, blocks / 2, func(w *world, _, b, _ *node) *node { w.kill(b); return b }},
		"mirror loses power":  {2, 32, 64, func(w *world, _, b, _ *node) *node { w.cutPower(b); return b }},
		"primary is killed":   {2, 32, 64, func(w *world, a, b, _ *node) *node { w.kill(a); failOver(w, b); return a }},
		"primary loses power": {2, 32, 64, func(w *world, a, b, _ *node) *node { w.cutPower(a); failOver(w, b); return a }},
		"all regions were busy": {128, 8, blocks, func(w *world, a, b, _ *node) *node {
			w.mustWrite(0, blocks)
			w.kill(a)
			failOver(w, b)
			return a
		}},
		"all lose power": {2, 32, 64, func(w *world, a, b, c *node) *node {
			for _, n := range w.nodes {
				w.cutPower(n)
			}
			w.markDown(c)
			w.start(a)
			w.start(b)
			w.pass(2 * time.Second)
			return c
		}},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 2, blocks, func(t *testing.T, w *world, a, b, third *node) {
				w.mustWrite(0, 1) // Forget that all regions were busy.
				w.pass(time.Minute)
				absent := c.leave(w, a, b, third)
				for i := range c.changed {
					w.mustWrite(i*c.stride, 1)
				}
				before := statusOf(w.active.running.primary, absent).Sent
				absent.isUp = true
				w.start(absent)
				w.publish()
				s := statusOf(w.mustRecover(), absent)
				sent, changed := s.Sent-before, int64(c.changed)*blockSize
				t.Logf("%d bytes sent for %d changed, %d compared", sent, changed, s.Compared)
				if sent < changed || sent > changed*12/10 || s.Compared != s.Total || s.Total > c.maxCompared*blockSize {
					t.Errorf("%d bytes were sent for %d changed ones; status %+v", sent, changed, s)
				}
			})
		})
	}
}

func TestRestoredMirrorGetsAllWritesSinceItsImage(t *testing.T) {
	inWorld(t, 2, 64, func(_ *testing.T, w *world, _, b, _ *node) {
		w.shutDown(b)
		image := b.image()
		w.start(b)
		w.mustWrite(0, 1)
		w.mustRecover()
		w.mustWrite(40, 1)
		w.kill(b)
		w.pass(time.Second)
		b.diskContents = *image
		w.start(b)
	})
}

func TestRestoredPrimaryHandsOver(t *testing.T) {
	for name, areMirrorsRestarted := range map[string]bool{"to a warm member": false, "to a newer settled era": true} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 1, 16, func(_ *testing.T, w *world, a, b, c *node) {
				w.shutDown(a)
				image := a.image()
				w.start(a)
				w.mustRecover()
				w.mustWrite(3, 1)
				w.pass(2 * time.Minute)
				if w.active != a {
					w.switchActive(a)
					w.mustRecover()
				}
				w.shutDown(a)
				a.diskContents = *image
				if areMirrorsRestarted {
					for _, n := range []*node{b, c} {
						w.shutDown(n)
						w.start(n)
					}
					w.pass(time.Second)
				}
				w.start(a)
			})
		})
	}
}

func TestWriteLargerThanMessageIsSplit(t *testing.T) {
	inWorld(t, 3, maxPayload/blockSize+1, func(t *testing.T, w *world, _, _, _ *node) {
		if w.counts["ejections"] > 0 {
			t.Error("the write that filled the volume has ejected a mirror")
		}
	})
}

func TestMemberThatLeavesDuringTakeoverLosesUnacknowledgedWrite(t *testing.T) {
	inWorld(t, 1, 16, func(_ *testing.T, w *world, a, b, c *node) {
		a.stallsUntil[b.index] = time.Now().Add(time.Second)
		w.startWrite(3) // It reaches only c.
		w.cutPower(a)
		w.markDown(a)
		w.failOver(b)
		// Kill c when it reads the block that is in doubt.
		w.onCall = func(n *node) {
			if n == c && b.running.replica.state().Joined == uint64(firstEra(w.term)) {
				w.onCall = nil
				w.kill(c)
				w.start(c)
			}
		}
		w.pass(time.Second)
		a.isUp = true
		w.start(a)
		w.publish()
	})
}

func TestMirrorsReturnToPresentAfterRepeatingOldSnapshot(t *testing.T) {
	inWorld(t, 2, 16, func(_ *testing.T, w *world, a, _, _ *node) {
		old := slices.Clone(a.data.cache)
		w.mustWrite(3, 1)
		w.pass(2 * time.Minute)
		id := w.requestSnapshot()
		a.snapshots[id], w.contents[id] = old, old
	})
}

func TestPrimaryRecoversFromHalfFinishedExtension(t *testing.T) {
	inWorld(t, 1, 16, func(t *testing.T, w *world, a, b, c *node) {
		w.markDown(b)
		w.markDown(c)
		w.onCall = func(n *node) {
			if n == a && a.size.Load() == 32*blockSize {
				w.onCall, a.failures = nil, 1 // The data has grown, but the stamps do not.
			}
		}
		primary := a.running.primary
		w.mu.Unlock()
		err := primary.Grow(w.ctx, 32*blockSize)
		w.mu.Lock()
		if err == nil {
			t.Error("the extension has succeeded")
		}
		w.pass(time.Second)
		w.recordSize(32 * blockSize) // A host that reconnects sees the new size.
		w.wantedSize = w.servedSize
		w.mustWrite(31, 1)
		b.isUp, c.isUp = true, true
		w.publish()
	})
}

func TestFailedSyncDuringJoinIsNotForgotten(t *testing.T) {
	inWorld(t, 2, 16, func(t *testing.T, w *world, _, b, _ *node) {
		b.syncErrors = 1
		r := b.running.replica
		w.mu.Unlock()
		syncErr, joinErr := r.sync(), r.becomeWarm(1)
		w.mu.Lock()
		if syncErr == nil || joinErr == nil || b.condition() != suspect {
			t.Errorf("sync: %v; join: %v; condition %d", syncErr, joinErr, b.condition())
		}
		w.longestWrite(time.Second)
	})
}

func TestRebootAnnouncesLossOnlyWithoutCleanStop(t *testing.T) {
	for name, c := range map[string]struct {
		stop   func(*world, *node)
		losses uint64
	}{
		"all shut down":               {(*world).shutDown, 0},
		"all are killed":              {(*world).kill, 0},
		"all lose power":              {(*world).cutPower, 1},
		"all pools are mounted again": {(*world).remount, 1},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 2, 16, func(t *testing.T, w *world, _, _, _ *node) {
				w.mustWrite(1, 8)
				for _, n := range w.nodes {
					c.stop(w, n)
				}
				for _, n := range w.nodes {
					w.start(n)
				}
				if got := w.mustRecover().Losses(); got != c.losses {
					t.Errorf("Losses() = %d, want %d", got, c.losses)
				}
			})
		})
	}
}

func TestReplicaWithoutMetadataIsComparedEverywhere(t *testing.T) {
	for name, damage := range map[string]func(n *node){
		"lost":           func(n *node) { n.metadata = medium[[headerSize]byte]{} },
		"damaged header": func(n *node) { n.metadata.cache[0][20]++; clear(n.metadata.cache[1:]) },
	} {
		for _, role := range []string{"mirror", "primary"} {
			t.Run(name+"/"+role, func(t *testing.T) {
				inWorld(t, 1, 64, func(t *testing.T, w *world, a, b, c *node) {
					w.wantedSize *= 2 // No stamp covers the second half.
					w.publish()
					w.pass(time.Second)
					w.kill(b)
					w.kill(c)
					w.markDown(b)
					w.markDown(c)
					n := b
					if role == "primary" {
						n = a
						w.kill(a)
						w.versions[200] = append(w.versions[200], &version{value: 99, replaced: never})
					}
					n.data.write(200, 99)
					damage(n)
					for _, n := range w.nodes {
						n.isUp = true
						w.start(n)
					}
					w.publish()
					if s := statusOf(w.mustRecover(), b); s.Total != w.wantedSize || s.Sent > 2*blockSize {
						t.Errorf("the mirror's status is %+v, want one block sent and all compared", s)
					}
				})
			})
		}
	}
}

func TestRepair(t *testing.T) {
	for name, c := range map[string]struct {
		unreadable int // how many replicas cannot read the sector
		want       error
	}{
		"first mirror has it":  {1, nil},
		"second mirror has it": {2, nil},
		"no mirror has it":     {3, cairn.ErrCorrupt},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 2, 16, func(t *testing.T, w *world, a, _, _ *node) {
				w.mustWrite(2, 1)
				a.unreadable[5] = true
				for _, l := range a.running.primary.links[:c.unreadable-1] {
					w.nodeOf(l.peer.Replica).unreadable[5] = true
				}
				if err := a.running.newRequest(5, 2).read(w.ctx); !errors.Is(err, c.want) || a.unreadable[5] != (c.want != nil) {
					t.Errorf("read: %v, want %v; the sector is unreadable: %t", err, c.want, a.unreadable[5])
				}
				w.mustWrite(2, 1)
			})
		})
	}
}

func TestMirrorCatchesUpPastUnreadableBlocks(t *testing.T) {
	for name, index := range map[string]int{"on the primary": 0, "on the mirror": 1} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 2, 16, func(_ *testing.T, w *world, _, b, _ *node) {
				w.kill(b)
				w.mustWrite(2, 1)
				w.nodes[index].unreadable[5] = true
				w.start(b)
				w.mustRecover()
			})
		})
	}
}

func TestRequestsOutsideTheVolumeAreRejected(t *testing.T) {
	inWorld(t, 2, 16, func(t *testing.T, w *world, a, _, _ *node) {
		p, block := a.running.primary, make([]byte, blockSize)
		for name, err := range map[string]error{
			"write before": p.Write(w.ctx, block, -blockSize),
			"write after":  p.Write(w.ctx, block, 16*blockSize),
			"zero":         p.Zero(w.ctx, drivers.Range{End: 17 * blockSize}, true),
			"repair":       p.Repair(w.ctx, block, 16*blockSize),
		} {
			if !errors.Is(err, cairn.ErrInvalid) {
				t.Errorf("%s: %v, want ErrInvalid", name, err)
			}
		}
	})
}
