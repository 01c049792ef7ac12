package mirror

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/time/rate"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/changes"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

const blocksInUnit = changes.UnitSize / blockSize

// HidesHoles affects only scrubs.
func (s simStore) HidesHoles() bool { return s.hidesHoles }

func (s simSnapshot) Unshared(_ block.Snapshot, ranges block.Ranges) (block.Ranges, error) {
	return ranges.Intersect(s.owner.storedTwice), nil
}

func (w *world) takeSnapshotAfterWrite(unit int) cairn.SnapshotID {
	w.mustWrite(unit*blocksInUnit, blocksInUnit)
	defer w.pass(time.Second)
	return w.requestSnapshot()
}

func (n *node) countScrubbed() *atomic.Int64 {
	read := new(atomic.Int64)
	n.running.replica.cfg.PaceScrub = func(_ context.Context, bytes int) error { read.Add(int64(bytes)); return nil }
	return read
}

func (w *world) scrubSnapshots(ids ...cairn.SnapshotID) {
	w.t.Helper()
	spec := SnapshotScrub{SkipsLive: true}
	for _, id := range ids {
		spec.ID, spec.Base = id, spec.ID
		if got := w.mustScrubSnapshot(spec); len(got.Damaged)+len(got.Unrepaired) > 0 {
			w.t.Errorf("the scrub of %s returns %+v", id, got)
		}
	}
}

func TestScrubReadsEachVersionOnce(t *testing.T) {
	inWorldWith(t, setup{minCopies: 2, hasSums: true, syncInterval: time.Minute}, 4*blocksInUnit, func(t *testing.T, w *world, _, _, c *node) {
		var ids []cairn.SnapshotID
		for _, unit := range []int{0, 1, 1, 2} {
			ids = append(ids, w.takeSnapshotAfterWrite(unit))
		}
		// One replica's needless entry must not cost the others anything.
		c.running.replica.data.Changes().Add(drivers.Range{Start: 2 * changes.UnitSize, End: 3 * changes.UnitSize})
		var read []*atomic.Int64
		for _, n := range w.nodes {
			read = append(read, n.countScrubbed())
		}
		w.mustScrub()
		w.scrubSnapshots(ids...)
		for i, units := range []int64{7, 7, 8, 7} {
			if got := read[i].Load(); got != units*changes.UnitSize {
				t.Errorf("%s reads %d bytes, want %d units", w.nodes[i].id, got, units)
			}
		}
	})
}

func TestScrubFindsDamageInUnchangedUnit(t *testing.T) {
	for name, c := range map[string]struct {
		node                           int
		isShared, needsSample, isKnown bool
	}{
		"repaired in the live volume": {node: 1, isShared: true},
		"asynchronous standby":        {node: 3},
		"known damage":                {node: 1, isKnown: true},
		"stored twice":                {node: 1, needsSample: true},
	} {
		t.Run(name, func(t *testing.T) {
			inWorldWith(t, setup{minCopies: 2, hasSums: true, hasDamage: true, syncInterval: time.Minute}, 2*blocksInUnit, func(t *testing.T, w *world, a, _, _ *node) {
				ids, victim := []cairn.SnapshotID{w.takeSnapshotAfterWrite(1), w.takeSnapshotAfterWrite(1)}, w.nodes[c.node]
				for _, id := range ids {
					w.corruptSnapshot(victim, id, badSector, flippedBit)
				}
				if c.isShared {
					w.flip(victim)
				}
				w.mustScrub()
				w.scrubSnapshots(ids...)
				if c.isKnown {
					w.mustScrubSnapshot(SnapshotScrub{ID: ids[1], Base: ids[0], Damaged: drivers.Range{End: changes.UnitSize}})
				}
				for seed := uint64(0); c.needsSample && seed < 4*SamplePeriod; seed++ {
					w.mustScrubSnapshot(SnapshotScrub{ID: ids[1], Base: ids[0], SkipsLive: true, Sample: Sample{SamplePeriod, seed}})
				}
				for _, id := range ids {
					w.expectServedAlone(victim, id, a.snapshots[id])
				}
			})
		})
	}
}

// A revert restores the record too, so only the pool or the previous snapshot knows of it.
func TestScrubReadsRevertedBlocks(t *testing.T) {
	for name, c := range map[string]struct {
		storedTwice block.Ranges
		isBaseNewer bool
	}{
		"the pool has copied them":             {storedTwice: block.Ranges{{End: changes.UnitSize}}},
		"the base was taken before the revert": {isBaseNewer: true},
	} {
		t.Run(name, func(t *testing.T) {
			s := setup{minCopies: 2, hasSums: true, hasDamage: true, storedTwice: c.storedTwice}
			inWorldWith(t, s, 2*blocksInUnit, func(t *testing.T, w *world, a, _, _ *node) {
				target := w.takeSnapshotAfterWrite(0)
				base := target
				if w.mustWrite(badBlock, 1); c.isBaseNewer {
					base = w.takeSnapshotAfterWrite(0)
				}
				all := slices.Clone(w.wantedSnapshots)
				w.revert(target)
				w.wantedSnapshots = all
				w.publish()
				w.pass(time.Minute)
				id := w.requestSnapshot()
				w.pass(time.Second)
				w.corruptSnapshot(a, id, badSector, flippedBit)
				if got := w.mustScrubSnapshot(SnapshotScrub{ID: id, Base: base}); got.Repaired[""] != blockSize {
					t.Errorf("the result is %+v", got)
				}
			})
		})
	}
}

func TestTruncatedSnapshotIsDamaged(t *testing.T) {
	for name, index := range map[string]int{"primary": 0, "mirror": 1} {
		t.Run(name, func(t *testing.T) {
			inWorldWith(t, setup{minCopies: 2, hasSums: true, hasDamage: true}, 2*blocksInUnit, func(t *testing.T, w *world, _, _, c *node) {
				id, victim := w.takeSnapshotAfterWrite(1), w.nodes[index]
				whole := victim.snapshots[id]
				defer func() { victim.snapshots[id] = whole }()
				victim.snapshots[id] = whole[:len(whole)-sectorsPerBlock]
				w.replaceDisk(c)
				if w.mustRecover(); !slices.Equal(c.snapshots[id], whole) {
					t.Errorf("the rebuilt snapshot has %v, want %v", c.snapshots[id], whole)
				}
				w.scrubSnapshots(id)
				w.takeSnapshotAfterWrite(1) // No other version has the block now.
				w.expectServedAlone(victim, id, whole)
			})
		})
	}
}

func TestScrubReportsUnrecordedChange(t *testing.T) {
	inWorldWith(t, setup{minCopies: 2, hasSums: true, hasDamage: true}, 2*blocksInUnit, func(t *testing.T, w *world, _, _, _ *node) {
		base, id := w.takeSnapshotAfterWrite(1), w.takeSnapshotAfterWrite(1)
		w.mustWrite(badBlock, 1)
		later := w.takeSnapshotAfterWrite(1)
		// All replicas agree and match their sums, as if each had missed the write.
		for _, n := range w.nodes {
			data, sums := n.snapshots[id], n.sumSnapshots[id]
			defer func() { n.snapshots[id], n.sumSnapshots[id] = data, sums }()
			pages := slices.Clone(sums.sumPages)
			copy(pages[firstSumPage:], n.sumSnapshots[later].sumPages[firstSumPage:][:2*sumStripePages])
			n.snapshots[id], n.sumSnapshots[id] = n.snapshots[later], sumSnapshot{sumPages: pages}
		}
		got := w.mustScrubSnapshot(SnapshotScrub{ID: id, Base: base, SkipsLive: true})
		if len(got.Damaged) != 3 || block.Ranges(got.Damaged["b"]).Total() != checksum.BlockSize {
			t.Errorf("the result is %+v", got)
		}
	})
}

func TestScrubSkipsHiddenHoles(t *testing.T) {
	inWorldWith(t, setup{minCopies: 2, hasSums: true, hasDamage: true, hidesHoles: true}, blocksInUnit, func(t *testing.T, w *world, a, b, _ *node) {
		const unit = 40
		w.wantedSize = 4 * ScrubStepSize
		w.publish()
		w.pass(time.Second)
		w.mustWrite(unit*blocksInUnit, blocksInUnit)
		w.pass(time.Minute)
		w.corrupt(b, unit*blocksInUnit*sectorsPerBlock, flippedBit)
		read := a.countScrubbed()
		if got := w.mustScrub(); got.Repaired["b"] != blockSize || read.Load() != 2*changes.UnitSize {
			t.Errorf("the result is %+v, after %d bytes", got, read.Load())
		}
	})
}

func TestSnapshotKnowsWhatWasWritten(t *testing.T) {
	inWorldWith(t, setup{minCopies: 2, hasSums: true}, 4*blocksInUnit, func(t *testing.T, w *world, a, _, _ *node) {
		const unit = 40
		w.wantedSize = 4 * ScrubStepSize
		w.publish()
		w.pass(time.Second)
		w.mustWrite(unit*blocksInUnit, 1)
		id := w.requestSnapshot()
		w.pass(time.Second)
		primary := a.running.primary
		w.mu.Unlock()
		defer w.mu.Lock()
		snapshot, err := primary.OpenSnapshot(w.ctx, id)
		if err != nil {
			t.Fatal(err)
		}
		defer snapshot.Close()
		got, err := snapshot.(ChangeRecord).Written(w.ctx, drivers.Range{Start: 4 * changes.UnitSize, End: snapshot.Size()})
		if len(got) != 1 || got[0] != (drivers.Range{Start: unit * changes.UnitSize, End: (unit + 1) * changes.UnitSize}) {
			t.Errorf("Written() = %v, %v; want unit %d", got, err, unit)
		}
	})
}

func TestScrubbedSnapshotStaysOpenUntilReleased(t *testing.T) {
	inSummedWorld(t, 2, func(t *testing.T, w *world, a, _, _ *node) {
		r, spec := a.running.replica, SnapshotScrub{ID: w.requestSnapshot()}
		w.pass(time.Second)
		w.mu.Unlock()
		defer w.mu.Lock()
		step := func(d time.Duration) (opened *source) {
			_ = r.withPlan(w.ctx, spec, func(ctx context.Context, plan *snapshotPlan) (bool, error) {
				opened = plan.from
				sleep(ctx, d)
				return false, nil
			})
			return opened
		}
		first := step(0)
		if first == nil || step(0) != first {
			t.Error("each step opens the snapshot")
		}
		if time.Sleep(2 * idlePlanTimeouts * time.Second); step(0) == first {
			t.Error("an idle snapshot stays open")
		}
		go step(time.Hour)
		synctest.Wait()
		ctx, cancel := context.WithTimeout(w.ctx, time.Second)
		defer cancel()
		if err := r.ReleaseSnapshot(ctx, spec.ID); err != nil || r.scrubbing.plan != nil {
			t.Errorf("the snapshot is not released: %v", err)
		}
	})
}

func TestScrubRateRisesOnlyWithoutLimit(t *testing.T) {
	for name, isLimited := range map[string]bool{"no limit": false, "limit on a mirror": true} {
		t.Run(name, func(t *testing.T) {
			inSummedWorld(t, 2, func(t *testing.T, w *world, a, b, _ *node) {
				for _, n := range w.nodes {
					cfg := &n.running.replica.cfg
					cfg.PaceScrub, cfg.CanRaiseScrubRate = rate.NewLimiter(8*blockSize, 8*blockSize).WaitN, n != b || !isLimited
				}
				a.running.primary.SetScrubRate(ScrubStepSize)
				start := time.Now()
				for range 11 {
					w.mustScrub()
				}
				if took := time.Since(start); (took > 9*time.Second) != isLimited {
					t.Errorf("the scrubs take %s", took)
				}
			})
		})
	}
}
