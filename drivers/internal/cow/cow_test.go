package cow

import (
	"bytes"
	"errors"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

func TestRandomOperationsKeepSnapshots(t *testing.T) {
	seed := testseed.Get(t)
	m := newModel(t, seed, 2*blockfile.MinHoleSearch+777)
	for i := range 150 {
		must(t, m.changeRandomly())
		if i%40 == 0 {
			m.reopen()
		}
		live, err := m.Live()
		must(t, err)
		must(t, checkContents(live, m.want))
		must(t, checkSnapshots(m.Volume, m.snapshots))
		m.checkInvariants()
		if len(m.snapshots) > 0 && i%4 == 0 {
			other := m.pick()
			m.checkDifferences(m.pick(), m.open(other), m.snapshots[other])
			m.checkDifferences(m.pick(), live, m.want)
		}
		if files, err := listLayerFiles(m.dir); err != nil || len(files) != 2*len(m.snapshots) {
			t.Fatalf("%d snapshots have the files %v, %v", len(m.snapshots), files, err)
		}
	}
}

func TestMapSurvivesReopening(t *testing.T) {
	const span = blocksPerPage * blockSize
	m := newModel(t, 1, blockSize)
	must(t, m.Truncate(1<<40))
	_, err := m.Cut(nil)
	must(t, err)
	want := []Range{{End: blockSize}, {Start: 63 * blockSize, End: 129 * blockSize}, {Start: span - blockSize, End: 3*span + blockSize}, {Start: 1<<40 - blockSize, End: 1 << 40}}
	for _, r := range want {
		must(t, m.Prepare(r.Start+1, r.Len()-2))
	}
	m.reopen()
	if got, err := union(m.layers...); err != nil || !slices.Equal(got, want) {
		t.Errorf("preserved: %v, %v; want %v", got, err, want)
	}
	if used, err := allocatedBytes(m.layers[0].path + blocksSuffix); err != nil || used > 0 {
		t.Errorf("preserved holes use %d bytes, %v", used, err)
	}
}

func TestSnapshotsStayIntactDuringWritesCutsAndMerges(t *testing.T) {
	seed := testseed.Get(t)
	const workers, part = 4, 64 * blockSize
	m := newModel(t, seed, workers*part)
	must(t, m.write(Range{End: workers * part}, bytes.Repeat([]byte{1}, workers*part)))
	var quiesce sync.RWMutex
	var isDone atomic.Bool
	var running sync.WaitGroup
	defer running.Wait()
	defer isDone.Store(true)
	for i := range int64(workers) {
		r := rand.New(rand.NewPCG(seed, uint64(i)))
		running.Go(func() {
			for !isDone.Load() {
				at := i*part + r.Int64N(part-100)
				quiesce.RLock()
				if err := m.write(Range{Start: at, End: at + 100}, bytes.Repeat([]byte{byte(r.Int())}, 100)); err != nil {
					t.Error(err)
				}
				quiesce.RUnlock()
			}
		})
	}
	for range 40 {
		var want []byte
		seq, err := m.Cut(func() (func() error, error) {
			quiesce.Lock()
			want = slices.Clone(m.want)
			return func() error { quiesce.Unlock(); return nil }, nil
		})
		must(t, err)
		if m.snapshots[seq] = want; len(m.snapshots) > 2 {
			delete(m.snapshots, m.pick())
		}
		checked, snapshots := make(chan error, 1), maps.Clone(m.snapshots)
		go func() { checked <- checkSnapshots(m.Volume, snapshots) }()
		must(t, errors.Join(m.prune(), <-checked))
	}
	must(t, checkSnapshots(m.Volume, m.snapshots))
}

// newFilledModel returns a volume that is full of data and has one snapshot.
func newFilledModel(t *testing.T, size int) (*model, uint64) {
	m := newModel(t, 1, size)
	m.fill(1)
	seq, err := m.cut()
	must(t, err)
	return m, seq
}

func (m *model) fill(value byte) {
	must(m.t, m.write(Range{End: int64(len(m.want))}, bytes.Repeat([]byte{value}, len(m.want))))
}

func TestReadIsRepeatedIfBlockIsOverwrittenMeanwhile(t *testing.T) {
	m, seq := newFilledModel(t, blockSize)
	got := make([]byte, blockSize)
	must(t, m.open(seq).locate(Range{End: blockSize}, func(f *os.File, _ Range) error {
		m.fill(2)
		return readFull(f, got, 0)
	}))
	if !bytes.Equal(got, m.snapshots[seq]) {
		t.Error("the snapshot shows a later write")
	}
}

func TestWritersShareSyncsAndPreparedOnesDoNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _ := newFilledModel(t, 20*blockSize)
		must(t, m.Prepare(0, 1))
		syncs := 0
		m.syncData = func(*os.File) error { syncs++; return nil }
		// Pose as the first member of a batch, whose turn has not come yet.
		b := &batch{done: make(chan struct{})}
		m.waiting = b
		for i := range int64(19) {
			go func() {
				if err := m.Prepare((i+1)*blockSize, 1); err != nil || !m.IsPrepared((i+1)*blockSize, 1) {
					t.Errorf("block %d is not prepared: %v", i+1, err)
				}
			}()
		}
		synctest.Wait()
		m.copying.Lock()
		must(t, m.Prepare(0, blockSize))
		m.copying.Unlock()
		m.runBatch(b)
		synctest.Wait()
		if syncs != 2 {
			t.Errorf("19 writers caused %d syncs, want 2", syncs)
		}
	})
}

func TestMergeNeedsLittleSpace(t *testing.T) {
	const size = 16 * minBatch
	m, first := newFilledModel(t, size)
	second, err := m.cut()
	must(t, err)
	m.fill(2)
	limit := int64(size)
	m.step = func(name string, do func() error) error {
		if err := do(); err != nil || name != "preserve blocks" {
			return err
		}
		a, errA := allocatedBytes(m.layerPath(first) + blocksSuffix)
		b, errB := allocatedBytes(m.layerPath(second) + blocksSuffix)
		if must(t, errors.Join(errA, errB)); a+b <= limit {
			return nil
		}
		f, err := os.OpenFile(m.layerPath(first)+blocksSuffix, os.O_RDWR, 0)
		must(t, err)
		defer f.Close()
		_, unmapped, err := m.layers[0].bits.split([]Range{{End: size}})
		must(t, err)
		must(t, zero(f, unmapped[0]))
		return unix.ENOSPC
	}
	delete(m.snapshots, second)
	if err := m.prune(); !errors.Is(err, unix.ENOSPC) {
		t.Errorf("Prune without any space: %v", err)
	}
	must(t, checkSnapshots(m.Volume, m.snapshots))
	limit += 2 * minBatch
	must(t, m.prune())
	must(t, checkSnapshots(m.Volume, m.snapshots))
}

func TestUnreadableSnapshotFails(t *testing.T) {
	tests := []struct {
		name   string
		damage func(m *model) error
		want   error
	}{
		{"deleted", func(m *model) error { clear(m.snapshots); return m.prune() }, cairn.ErrNotFound},
		{"closed", func(m *model) error { m.reopen(); return nil }, fs.ErrClosed},
		{"truncated", func(m *model) error { return os.Truncate(m.layers[0].path+blocksSuffix, blockSize) }, cairn.ErrCorrupt},
		{"without blocks", func(m *model) error { return os.Remove(m.layers[0].path + blocksSuffix) }, fs.ErrNotExist},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			m, seq := newFilledModel(t, 2*blockSize)
			s := m.open(seq)
			m.fill(2)
			must(t, tt.damage(m))
			if _, err := s.ReadAt(make([]byte, 2*blockSize), 0); !errors.Is(err, tt.want) {
				t.Errorf("ReadAt: %v; want %v", err, tt.want)
			}
		})
	}
}

func TestSnapshotOfTruncatedVolumeReportsNoHole(t *testing.T) {
	m, seq := newFilledModel(t, 4*blockSize)
	must(t, m.live.Truncate(blockSize))
	if found, err := m.open(seq).DataRanges(Range{End: 4 * blockSize}); !errors.Is(err, cairn.ErrCorrupt) {
		t.Errorf("DataRanges() = %v, %v, want ErrCorrupt", found, err)
	}
}
