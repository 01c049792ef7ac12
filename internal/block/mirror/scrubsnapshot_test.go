package mirror

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/block"
)

// takeDamagedSnapshot takes a snapshot, overwrites the live volume, and damages the first blocks of
// the snapshot on some nodes. It returns the good data.
func (w *world) takeDamagedSnapshot(blocks int, nodes ...*node) (cairn.SnapshotID, sectors) {
	id := w.requestSnapshot()
	w.pass(time.Second)
	good := slices.Clone(w.active.snapshots[id])
	w.mustWrite(0, blocks)
	for _, n := range nodes {
		n.snapshots[id] = slices.Clone(good)
		for i := range blocks {
			n.snapshots[id][i*sectorsPerBlock] = flippedBit | damageMark
		}
	}
	return id, good
}

func (w *world) mustScrubSnapshot(spec SnapshotScrub) ScrubStep {
	w.t.Helper()
	p := w.active.running.primary
	w.mu.Unlock()
	defer w.mu.Lock()
	step, err := p.ScrubSnapshot(w.ctx, spec, 0)
	if err != nil || !step.IsLast {
		w.t.Fatalf("the scrub returns %+v, %v", step, err)
	}
	return step
}

// expectServedAlone reads a snapshot without the help of other replicas.
func (w *world) expectServedAlone(n *node, id cairn.SnapshotID, want sectors) {
	w.t.Helper()
	r, data := n.running.replica, make([]byte, len(want)*sectorSize)
	w.mu.Unlock()
	defer w.mu.Lock()
	snapshot, err := r.OpenSnapshot(w.ctx, id)
	if err != nil {
		w.t.Fatal(err)
	}
	defer snapshot.Close()
	if err := snapshot.Read(w.ctx, data, 0); err != nil || !slices.Equal(decodeSectors(data), want) {
		w.t.Errorf("%s does not serve the snapshot: %v", n.id, err)
	}
}

func TestScrubRepairsSnapshots(t *testing.T) {
	type repairs = map[cairn.ReplicaID]int64
	for name, c := range map[string]struct {
		first, end   int // the damaged nodes
		repaired     repairs
		lost         int64
		syncInterval time.Duration // of an asynchronous standby
	}{
		"primary":      {0, 1, repairs{"": blockSize}, 0, 0},
		"mirrors":      {1, 3, repairs{"b": blockSize, "c": blockSize}, 0, 0},
		"standby":      {3, 4, repairs{"d": blockSize}, 0, time.Second},
		"all members":  {0, 3, repairs{"": blockSize, "b": blockSize, "c": blockSize}, 0, time.Second},
		"no good copy": {0, 3, nil, blockSize, 0},
	} {
		t.Run(name, func(t *testing.T) {
			inWorldWith(t, setup{minCopies: 2, hasSums: true, hasDamage: true, syncInterval: c.syncInterval}, 8, func(t *testing.T, w *world, _, _, _ *node) {
				id, good := w.takeDamagedSnapshot(1, w.nodes[c.first:c.end]...)
				got := w.mustScrubSnapshot(SnapshotScrub{ID: id})
				if !maps.Equal(got.Repaired, c.repaired) || block.Ranges(got.Unrepaired).Total() != c.lost || len(got.Damaged) > 0 {
					t.Errorf("the result is %+v", got)
				}
				if c.lost > 0 {
					return
				}
				w.restartAll((*world).cutPower, func() {})
				for _, n := range w.nodes {
					w.expectServedAlone(n, id, good)
				}
			})
		})
	}
}

func TestScrubReportsDamagedSnapshotWithoutSums(t *testing.T) {
	inSummedWorld(t, 2, func(t *testing.T, w *world, _, b, _ *node) {
		id, _ := w.takeDamagedSnapshot(1, b)
		for _, n := range w.nodes {
			delete(n.sumSnapshots, id)
		}
		if got := w.mustScrubSnapshot(SnapshotScrub{ID: id}); len(got.Damaged) != 1 || block.Ranges(got.Damaged["b"]).Total() != blockSize {
			t.Errorf("the result is %+v", got)
		}
	})
}

// No rebuild can help a replica that has no peer, so only a spare outlasts the live volume's copy.
func TestSpareRetainsLastCopyOfSoleReplica(t *testing.T) {
	inSummedWorld(t, 1, func(t *testing.T, w *world, a, b, c *node) {
		w.shutDown(b)
		w.shutDown(c)
		id := w.requestSnapshot()
		w.pass(time.Second)
		good := a.snapshots[id]
		w.corruptSnapshot(a, id, badSector, flippedBit)
		if err := w.newBlockRequest(badBlock, 1).readSnapshot(w.ctx, id); err != nil {
			t.Fatal(err)
		}
		w.writeBadBlock()
		w.expectServedAlone(a, id, good)
		w.start(b)
		w.start(c)
	})
}

func TestSparesAreBoundedAndReused(t *testing.T) {
	inWorldWith(t, setup{minCopies: 2, hasSums: true, hasDamage: true}, maxSpares, func(t *testing.T, w *world, _, b, _ *node) {
		retained, retainedData := w.takeDamagedSnapshot(1, b)
		w.mustScrubSnapshot(SnapshotScrub{ID: retained})
		id, _ := w.takeDamagedSnapshot(maxSpares, b)
		if got := w.mustScrubSnapshot(SnapshotScrub{ID: id}); got.Repaired["b"] != (maxSpares-1)*blockSize || block.Ranges(got.Damaged["b"]).Total() != blockSize {
			t.Errorf("the result is %+v", got)
		}
		w.deleteSnapshot(id)
		id, good := w.takeDamagedSnapshot(2, b)
		w.mustScrubSnapshot(SnapshotScrub{ID: id})
		w.expectServedAlone(b, id, good)
		w.expectServedAlone(b, retained, retainedData)
	})
}

func TestScrubSkipsWhatSnapshotsShare(t *testing.T) {
	inWorldWith(t, setup{minCopies: 2, hasSums: true, lacksRecords: true}, 3*ScrubStepSize/blockSize, func(t *testing.T, w *world, a, _, _ *node) {
		base, _ := w.takeDamagedSnapshot(1)
		id, _ := w.takeDamagedSnapshot(1)
		var read int
		a.running.replica.cfg.PaceScrub = func(_ context.Context, bytes int) error { read += bytes; return nil }
		for phase, pieces := range []int{3, 1} {
			read = 0
			if w.mustScrubSnapshot(SnapshotScrub{ID: id, Base: base, Period: 2, Phase: int64(phase)}); read != pieces*ScrubStepSize {
				t.Errorf("phase %d: %d bytes are read, want %d MiB", phase, read, pieces)
			}
		}
	})
}

func TestScrubRepairsLiveBlockFromSnapshot(t *testing.T) {
	inSummedWorld(t, 2, func(t *testing.T, w *world, _, _, c *node) {
		want := w.writeBadBlock()
		w.requestSnapshot()
		w.pass(time.Second)
		w.flip(w.nodes...)
		if got := w.mustScrub(); len(got.Unrepaired) > 0 || !slices.Equal(c.contentsOf("").block(badBlock), want) {
			t.Errorf("the result is %+v", got)
		}
	})
}

func TestSnapshotOutlivesFileOfItsSums(t *testing.T) {
	inSummedWorld(t, 2, func(t *testing.T, w *world, a, _, _ *node) {
		id := w.requestSnapshot()
		w.pass(time.Second)
		sums := a.sumSnapshots[id]
		a.sumSnapshots[id] = sumSnapshot{openErr: fs.ErrNotExist}
		primary, data := a.running.primary, make([]byte, blockSize)
		w.mu.Unlock()
		snapshot, err := primary.OpenSnapshot(w.ctx, id)
		if err == nil {
			err = errors.Join(snapshot.Read(w.ctx, data, badBlock*blockSize), snapshot.Close())
		}
		w.mu.Lock()
		if want := a.snapshots[id].block(badBlock); err != nil || !slices.Equal(decodeSectors(data), want) {
			t.Errorf("the block reads as %v, %v, want %v", decodeSectors(data), err, want)
		}
		a.sumSnapshots[id] = sums
	})
}
