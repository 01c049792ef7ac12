package mirror

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

func TestBadSectorOfSoleMemberKeepsNoMirrorOut(t *testing.T) {
	for name, isPermanent := range map[string]bool{"for a moment": false, "for good": true} {
		t.Run(name, func(t *testing.T) {
			inSummedWorld(t, 1, func(_ *testing.T, w *world, a, b, c *node) {
				w.shutDown(b)
				w.shutDown(c)
				want := w.writeBadBlock()
				a.unreadable[badSector] = true
				w.start(b)
				w.start(c)
				if w.pass(5 * time.Second); !isPermanent {
					clear(a.unreadable)
				}
				w.mustRecover()
				w.switchActive(b)
				if w.mustRecover(); isPermanent {
					w.expectLostBlock() // The mirror must not serve its old data.
					clear(a.unreadable)
				}
				w.expectBlock(want)
			})
		})
	}
}

func TestBadSectorWithoutSumWaitsForEligibleReplica(t *testing.T) {
	inSummedWorld(t, 2, func(_ *testing.T, w *world, a, b, c *node) {
		w.shutDown(b)
		want := w.writeBadBlock()
		w.kill(a)
		w.kill(c)
		w.markDown(c)
		a.unreadable[badSector] = true
		w.start(a)
		w.start(b)
		w.pass(time.Minute)
		c.isUp = true
		w.start(c)
		w.publish()
		w.mustRecover()
		w.expectBlock(want)
	})
}

func TestErasedSumsDoNotEraseData(t *testing.T) {
	inSummedWorld(t, 1, func(t *testing.T, w *world, a, b, c *node) {
		w.shutDown(b)
		w.shutDown(c)
		want := w.writeBadBlock()
		w.restartAll((*world).shutDown, func() {
			for _, page := range []int{firstSumPage, firstSumPage + sumStripePages} {
				sums := []byte(a.sums.disk[page])
				clear(sums[badBlock*checksum.SumSize:][:checksum.SumSize])
				a.sums.corrupt(page, string(sums))
			}
			w.wasDamaged[badBlock], w.wasLost[badBlock] = true, true
		})
		w.expectLostBlock()
		if got := a.contentsOf("").block(badBlock); !slices.Equal(got, want) {
			t.Errorf("the only copy has become %v, want %v", got, want)
		}
		w.expectBlock(w.writeBadBlock())
	})
}

func TestErasedStampsDoNotLeaveNewMirrorEmpty(t *testing.T) {
	inSummedWorld(t, 1, func(_ *testing.T, w *world, a, b, c *node) {
		want := w.writeBadBlock()
		for _, n := range []*node{b, c} {
			w.shutDown(n)
			n.data, n.metadata, n.sums = medium[uint32]{}, medium[[headerSize]byte]{}, medium[string]{}
			n.grow(w.initialSize)
			w.mu.Unlock()
			err := Format(simFile{&process{world: w, node: n, ctx: w.ctx}})
			if w.mu.Lock(); err != nil {
				t.Fatal(err)
			}
		}
		w.pass(time.Minute)
		w.restartAll((*world).shutDown, func() { clear(a.metadata.cache[1:]); clear(a.metadata.disk[1:]) })
		w.expectBlock(want)
	})
}

func TestSumsOfAnotherVersionDoNotChangeSnapshot(t *testing.T) {
	inSummedWorld(t, 1, func(t *testing.T, w *world, a, b, c *node) {
		w.shutDown(b)
		w.shutDown(c)
		id := w.requestSnapshot()
		w.pass(time.Second)
		w.writeBadBlock()
		w.pass(time.Minute)
		good, p := a.sumSnapshots[id], a.running.primary
		a.sumSnapshots[id] = sumSnapshot{sumPages: slices.Clone(a.sums.cache)}
		w.wasDamaged[badBlock], w.wasLost[badBlock] = true, true
		w.mu.Unlock()
		snapshot, err := p.OpenSnapshot(w.ctx, id)
		if err == nil {
			err = errors.Join(snapshot.Read(w.ctx, make([]byte, blockSize), badBlock*blockSize), snapshot.Close())
		}
		if !errors.Is(err, cairn.ErrCorrupt) {
			t.Errorf("a read returns %v, want %v", err, cairn.ErrCorrupt)
		}
		if p.CheckRevert(w.ctx, id) == nil {
			t.Error("a revert is allowed")
		}
		w.mu.Lock()
		a.sumSnapshots[id] = good
		w.start(b)
		w.start(c)
	})
}

func TestEarlierImageDoesNotReplaceNewerMirror(t *testing.T) {
	for name, imageStartsFirst := range map[string]bool{"as the primary": true, "as a witness": false} {
		t.Run(name, func(t *testing.T) {
			inWorldWith(t, setup{minCopies: 2, hasSums: true}, 8, func(t *testing.T, w *world, a, b, c *node) {
				w.kill(c)
				w.markDown(c)
				w.shutDown(b)
				w.shutDown(a)
				image := a.image()
				w.start(a)
				w.start(b)
				w.pass(5 * time.Second)
				w.mustWrite(0, 8)
				if err := w.newBlockRequest(0, 0).flush(w.ctx); err != nil || w.active != a {
					t.Fatalf("the flush on %s returns %v", w.active.id, err)
				}
				w.kill(a)
				w.kill(b)
				w.markDown(b)
				a.diskContents, w.restored = *image, a
				w.start(a)
				w.pass(10 * time.Second)
				if !imageStartsFirst {
					w.shutDown(a)
					w.markDown(a)
					b.isUp = true
					w.failOver(b)
				}
				a.isUp, b.isUp = true, true
				w.start(b)
				w.pass(time.Second)
				w.start(a)
				w.publish()
				w.pass(10 * time.Second)
				if err := w.newBlockRequest(0, 8).read(w.ctx); err != nil { // It checks the data.
					t.Error(err)
				}
				c.isUp, w.restored = true, nil
				w.start(c)
				w.publish()
			})
		})
	}
}

func TestMirrorIsNotAdmittedWithoutBlockOfWitness(t *testing.T) {
	inSummedWorld(t, 2, func(t *testing.T, w *world, a, b, c *node) {
		want := w.writeBadBlock()
		w.kill(a)
		w.kill(c)
		w.shutDown(b)
		for _, n := range []*node{a, c} { // Both have dropped the write, so c catches up without a copy.
			w.corrupt(n, badSector, 1)
			w.corrupt(n, badSector+1, 1)
		}
		// The vote begins before c joins, and ends after that.
		c.syncTime, a.fullUntil = 100*time.Millisecond, time.Now().Add(5*time.Second)
		for _, n := range w.nodes {
			w.start(n)
		}
		w.pass(4 * time.Second)
		c.hangsUntil = time.Now().Add(4 * time.Second)
		for !c.isMember && w.awaitChange(w.ctx) {
			w.logf("c is awaited")
		}
		if got := sectors(c.data.disk).block(badBlock); !slices.Equal(got, want) {
			t.Errorf("the mirror is admitted with %v, want %v", got, want)
		}
	})
}

func TestEligibleMirrorDoesNotWaitForDeletedSnapshot(t *testing.T) {
	inWorld(t, 3, 8, func(t *testing.T, w *world, a, b, _ *node) {
		b.fullUntil = time.Now().Add(time.Second)
		id := w.requestSnapshot()
		for !b.isEligible && w.awaitChange(w.ctx) {
			w.logf("b fails to take the snapshot")
		}
		w.pass(10 * time.Millisecond)
		w.onCall = func(n *node) { // The primary's proposals to disqualify b are outdated when they arrive.
			if n == a {
				w.commit()
			}
		}
		w.pass(2 * time.Second)
		w.onCall = nil
		w.deleteSnapshot(id)
		a.running.primary.ForgetSnapshots(func(cairn.SnapshotID) bool { return true })
		w.commit()
		if !b.isEligible {
			t.Fatal("the mirror was disqualified")
		}
		w.mustRecover()
	})
}

func TestSnapshotDoesNotHangBehindRepairOnFullPool(t *testing.T) {
	inSummedWorld(t, 2, func(t *testing.T, w *world, a, _, _ *node) {
		w.writeBadBlock()
		for _, n := range w.nodes {
			w.kill(n)
		}
		w.flip(a)
		a.fullUntil = time.Now().Add(3 * time.Minute)
		for _, n := range w.nodes {
			w.start(n)
		}
		w.pass(5 * time.Second)
		primary := a.running.primary
		w.mu.Unlock()
		err := primary.SnapshotAlone(w.ctx, "backup")
		if w.mu.Lock(); err == nil || time.Now().After(a.fullUntil) {
			t.Errorf("the snapshot has waited until there was space, and returns %v", err)
		}
	})
}

func TestPassingErrorBesideBadSectorLosesNoBlock(t *testing.T) {
	inSummedWorld(t, 1, func(_ *testing.T, w *world, a, b, c *node) {
		w.shutDown(b)
		w.shutDown(c)
		w.mustWrite(badBlock-1, 1)
		want := w.writeBadBlock()
		a.running.summed.Distrust(drivers.Range{End: w.initialSize})
		a.unreadable[badSector-1] = true
		w.start(b)
		w.start(c)
		w.pass(8 * time.Second)
		a.unreadable[badSector] = true // It fails only when the primary reads its neighbor again.
		w.pass(8 * time.Second)
		delete(a.unreadable, badSector)
		w.mustRecover()
		if got := b.contentsOf("").block(badBlock); !slices.Equal(got, want) {
			w.t.Errorf("the mirror is admitted with %v, want %v", got, want)
		}
		w.mustWrite(badBlock-1, 1)
	})
}
