package mirror

import (
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/block/changes"
)

const agedBlocks, agedSnapshots = 128, 6

// inAgedWorld runs a script on a volume that has had snapshots, restarts of all nodes and a failover.
// A unit is one block, and each snapshot differs from the previous one by two.
func inAgedWorld(t *testing.T, s setup, script func(w *world, primary, b, c *node)) {
	t.Helper()
	s.minCopies, s.hasSums = 2, true
	s.units = units{changeShape: changes.Shape{UnitSize: blockSize}, compareStep: 2 * blockSize, saveInterval: 1}
	inWorldWith(t, s, agedBlocks, func(_ *testing.T, w *world, _, _, _ *node) {
		for range agedSnapshots {
			w.writeAndSnapshot()
		}
		w.restartAll((*world).shutDown, func() {})
		other := func(n int) *node { return w.nodes[(w.active.index+n)%mirroredNodes] }
		w.switchActive(other(1))
		w.mustRecover()
		w.pass(time.Minute)
		script(w, w.active, other(1), other(2))
	})
}

func (w *world) writeAndSnapshot() cairn.SnapshotID {
	w.mustWrite(w.rng.IntN(agedBlocks/2), 1)
	w.mustWrite(agedBlocks/2+w.rng.IntN(agedBlocks/2), 1)
	defer w.pass(time.Second)
	return w.requestSnapshot()
}

// expectReads limits the blocks that all replicas read during some work, and until all are members.
func (w *world) expectReads(limit int, work func()) {
	w.t.Helper()
	w.counts["bytes read"] = 0
	work()
	w.mustRecover()
	if read := w.counts["bytes read"] / blockSize; read == 0 || read > limit {
		w.t.Errorf("the replicas have read %d blocks, want at most %d", read, limit)
	}
}

// replaceDisk restarts a mirror with an empty replica.
func (w *world) replaceDisk(n *node) {
	w.shutDown(n)
	w.pass(time.Second)
	w.mu.Unlock()
	w.formatDisk(n)
	w.mu.Lock()
	w.start(n)
}

func TestReturningReplicaReadsOnlyChanges(t *testing.T) {
	for name, leave := range map[string]func(w *world, primary, b, c *node) (absent *node){
		"the primary crashes": func(w *world, primary, b, _ *node) *node {
			w.cutPower(primary)
			w.markDown(primary)
			w.failOver(b)
			return primary
		},
		"the others restart and change roles meanwhile": func(w *world, primary, b, c *node) *node {
			w.shutDown(c)
			for _, n := range []*node{b, primary} {
				w.shutDown(n)
				w.start(n)
				w.pass(time.Minute)
			}
			return c
		},
	} {
		t.Run(name, func(t *testing.T) {
			inAgedWorld(t, setup{}, func(w *world, primary, b, c *node) {
				absent := leave(w, primary, b, c)
				w.pass(time.Second)
				for range 5 {
					w.writeAndSnapshot()
				}
				w.expectReads(2*5*2, func() { absent.isUp = true; w.start(absent); w.publish() })
			})
		})
	}
}

func TestRebuildReadsStoredDataOnce(t *testing.T) {
	for name, c := range map[string]struct {
		hasSnapshots bool
		interrupt    func(w *world, rebuilt, other *node)
	}{
		"undisturbed":                        {true, func(*world, *node, *node) {}},
		"the link breaks":                    {true, func(_ *world, rebuilt, _ *node) { rebuilt.running.conns[0].closeLocked() }},
		"the mirror reboots":                 {true, func(w *world, rebuilt, _ *node) { w.shutDown(rebuilt); w.start(rebuilt) }},
		"the primary changes":                {true, func(w *world, _, other *node) { w.switchActive(other) }},
		"the snapshot expires":               {true, func(w *world, _, _ *node) { w.deleteSnapshot(w.wantedSnapshots[0]) }},
		"the primary changes in live data":   {false, func(w *world, _, other *node) { w.switchActive(other) }},
		"a snapshot overtakes the last pass": {false, func(w *world, _, _ *node) { w.requestSnapshot() }},
	} {
		t.Run(name, func(t *testing.T) {
			inAgedWorld(t, setup{}, func(w *world, _, rebuilt, other *node) {
				for !c.hasSnapshots && len(w.wantedSnapshots) > 0 {
					w.deleteSnapshot(w.wantedSnapshots[0])
				}
				rebuilt.bandwidth = 32 * blockSize
				w.expectReads((agedBlocks+2*agedSnapshots)*12/10, func() {
					for w.replaceDisk(rebuilt); rebuilt.data.cache[agedBlocks*sectorsPerBlock/2] == 0 && w.ctx.Err() == nil; {
						w.pass(10 * time.Millisecond)
					}
					c.interrupt(w, rebuilt, other)
				})
			})
		})
	}
}

func TestRebuildRepeatsSnapshotThatPrimaryCannotOpen(t *testing.T) {
	inAgedWorld(t, setup{hasDamage: true}, func(w *world, primary, rebuilt, _ *node) {
		id := w.wantedSnapshots[0]
		whole := primary.snapshots[id]
		defer func() { primary.snapshots[id] = whole }()
		primary.snapshots[id] = sectors{}
		w.replaceDisk(rebuilt)
		w.mustRecover()
		w.expectServedAlone(rebuilt, id, whole)
		if got := w.mustScrubSnapshot(SnapshotScrub{ID: id}); len(got.Unrepaired) > 0 || len(got.Damaged) != 1 || len(got.Damaged[""]) == 0 {
			t.Errorf("the scrub returns %+v, want damage only on the primary", got)
		}
	})
}

func TestStandbyReadsOnlyChanges(t *testing.T) {
	inAgedWorld(t, setup{syncInterval: time.Second}, func(w *world, _, b, _ *node) {
		w.expectReads(2*2, func() {
			w.switchActive(b)
			w.mustRecover()
			w.writeAndSnapshot()
			w.pass(time.Minute)
		})
	})
}

func TestMirrorsRevertTheirOwnCopies(t *testing.T) {
	const changed = 20
	inAgedWorld(t, setup{hasDamage: true}, func(w *world, primary, good, damaged *node) {
		id := w.writeAndSnapshot()
		w.mustWrite(0, changed)
		w.corruptSnapshot(damaged, id, badSector, flippedBit)
		w.expectReads(2*changed*12/10, func() { w.revert(id); w.pass(time.Second) })
		for n, limit := range map[*node]int64{good: blockSize, damaged: 3 * blockSize} {
			if sent := statusOf(primary.running.primary, n).Sent; sent > limit {
				t.Errorf("%s has received %d bytes, want at most %d", n.id, sent, limit)
			}
		}
	})
}

func TestRevertNeedsSpaceOnMirrors(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*world)
		blocks int64
	}{
		"overwritten": {func(w *world) { w.mustWrite(0, 5) }, 0},
		"held by a newer snapshot": {func(w *world) {
			w.mustWrite(0, 5)
			w.requestSnapshot()
			w.pass(time.Second)
			w.mustWrite(0, 2)
		}, 3},
	} {
		t.Run(name, func(t *testing.T) {
			inAgedWorld(t, setup{}, func(w *world, primary, _, _ *node) {
				id, p := w.writeAndSnapshot(), primary.running.primary
				c.change(w)
				w.mu.Unlock()
				defer w.mu.Lock()
				for free := range int64(6) {
					if err := p.CheckRevertFits(w.ctx, id, free*blockSize); (err == nil) != (free >= c.blocks) {
						t.Errorf("with %d free blocks, CheckRevertFits() = %v", free, err)
					}
				}
			})
		})
	}
}

func TestTruncatedSnapshotWithoutRecordIsRepeatedInFull(t *testing.T) {
	for name, hasSums := range map[string]bool{"sums of release 0.4.0": true, "lost sums": false} {
		t.Run(name, func(t *testing.T) {
			inWorldWith(t, setup{minCopies: 2, hasSums: true, hasDamage: true, lacksRecords: hasSums}, blocksInUnit, func(_ *testing.T, w *world, a, _, c *node) {
				id := w.takeSnapshotAfterWrite(0)
				whole, sums := a.snapshots[id], a.sumSnapshots[id]
				defer func() { a.snapshots[id], a.sumSnapshots[id] = whole, sums }()
				if a.snapshots[id] = whole[:sectorsPerBlock]; !hasSums {
					delete(a.sumSnapshots, id)
				}
				a.running.replica.cfg.SnapshotSize = func(cairn.SnapshotID) int64 { return w.initialSize }
				w.replaceDisk(c)
				w.mustRecover()
				w.expectServedAlone(c, id, whole)
			})
		})
	}
}

func TestAlteredReplicaDistrustsItsRecord(t *testing.T) {
	inAgedWorld(t, setup{}, func(w *world, _, b, _ *node) {
		older := b.data.image()
		w.mustWrite(7, 1)
		w.pass(time.Minute)
		w.shutDown(b)
		w.pass(time.Second)
		b.data, b.copies = older, b.copies+1
		w.wasDamaged[7] = true // Its sum is newer.
		w.start(b)
	})
}

func TestRecordThatIsNewerThanItsReplicaIsDistrusted(t *testing.T) {
	inAgedWorld(t, setup{}, func(w *world, _, b, c *node) {
		older := b.image()
		w.switchActive(c)
		w.mustRecover()
		w.mustWrite(7, 1)
		w.pass(time.Minute)
		w.shutDown(b)
		w.pass(time.Second)
		b.data, b.metadata, w.restored = older.data, older.metadata, b
		w.wasDamaged[7] = true // Its sum is newer.
		w.start(b)
	})
}

func TestBookmarkExceptsWriteInProgress(t *testing.T) {
	inAgedWorld(t, setup{}, func(w *world, a, _, _ *node) {
		// Only the mirrors perform the write, because the primary fails to stamp it.
		a.hangsUntil, a.failures = time.Now().Add(time.Second), 1
		w.startWrite(7)
		p := a.running.primary
		p.mu.Lock()
		p.setBookmark()
		p.mu.Unlock()
	})
}
