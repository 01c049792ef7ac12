package cow

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func runStep(_ string, do func() error) error { return do() }

// inMemoryDir returns a temporary directory in memory if possible, where syncs are fast.
func inMemoryDir(t *testing.T) string {
	dir, err := os.MkdirTemp("/dev/shm", "cairn-cow-")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { must(t, os.RemoveAll(dir)) })
	return dir
}

// model is a volume together with the contents that it and its snapshots must have.
type model struct {
	*Volume
	t         *testing.T
	r         *rand.Rand
	root      string
	want      []byte
	snapshots map[uint64][]byte
}

func newModel(t *testing.T, seed uint64, size int) *model {
	m := &model{t: t, r: rand.New(rand.NewPCG(seed, 0)), root: inMemoryDir(t), want: make([]byte, size), snapshots: map[uint64][]byte{}}
	must(t, os.WriteFile(filepath.Join(m.root, "disk"), nil, 0o600))
	must(t, os.Truncate(filepath.Join(m.root, "disk"), int64(size)))
	must(t, os.Mkdir(filepath.Join(m.root, "copies"), 0o700))
	m.Volume = openVolume(t, m.root)
	t.Cleanup(func() { must(t, m.Close()) })
	return m
}

// openVolume opens a volume whose syncs do nothing, because only a simulated disk can observe them.
func openVolume(t *testing.T, root string) *Volume {
	v, err := Open(filepath.Join(root, "disk"), filepath.Join(root, "layers"), filepath.Join(root, "copies"), runStep, NewCache(2*pageSize), slog.New(slog.DiscardHandler))
	must(t, err)
	v.syncData = func(*os.File) error { return nil }
	v.statFS = freePercent(50)
	// Seals stay valid on the copies with which tests simulate a power failure.
	v.identify = func(path string) ([]byte, error) { return []byte(filepath.Base(path)), nil }
	return v
}

func freePercent(free uint64) func(string, *unix.Statfs_t) error {
	return func(_ string, fs *unix.Statfs_t) error {
		fs.Blocks, fs.Bavail = 100, free
		return nil
	}
}

func (m *model) reopen() {
	must(m.t, m.Close())
	m.Volume = openVolume(m.t, m.root)
}

func (m *model) randomChange() (r Range, data []byte) {
	r.Start = m.r.Int64N(int64(len(m.want)))
	r.End = min(r.Start+1+m.r.Int64N([]int64{100, 3 * blockSize, 70 * blockSize}[m.r.IntN(3)]), int64(len(m.want)))
	if m.r.IntN(4) == 0 {
		return r, nil
	}
	return r, bytes.Repeat([]byte{byte(1 + m.r.IntN(255))}, int(r.Len()))
}

// write changes the volume as an exporter does. Nil data trims.
func (m *model) write(r Range, data []byte) (err error) {
	if err := m.Prepare(r.Start, r.Len()); err != nil {
		return err
	}
	if data == nil {
		err = blockfile.Fallocate(m.live, unix.FALLOC_FL_PUNCH_HOLE, r)
	} else {
		_, err = m.live.WriteAt(data, r.Start)
	}
	m.expect(r, data)
	return err
}

func (m *model) expect(r Range, data []byte) {
	clear(m.want[r.Start:r.End])
	copy(m.want[r.Start:], data)
}

func (m *model) cut() (uint64, error) {
	seq, err := m.Cut(nil)
	if err == nil {
		m.snapshots[seq] = slices.Clone(m.want)
	}
	return seq, err
}

func (m *model) prune() error {
	m.retire()
	return m.Prune(m.t.Context())
}

func (m *model) retire() { m.Retire(func(seq uint64) bool { return m.snapshots[seq] != nil }) }

func (m *model) pick() uint64 {
	return slices.Sorted(maps.Keys(m.snapshots))[m.r.IntN(len(m.snapshots))]
}

func (m *model) open(seq uint64) *Snapshot {
	s, err := m.Snapshot(seq, int64(len(m.snapshots[seq])))
	must(m.t, err)
	return s
}

// changeRandomly runs one random operation.
func (m *model) changeRandomly() error {
	ctx := m.t.Context()
	switch n := m.r.IntN(20); {
	case n < 3 && len(m.snapshots) < 5:
		_, err := m.cut()
		return err
	case n < 6 && len(m.snapshots) > 0:
		delete(m.snapshots, m.pick())
		return m.prune()
	case n == 6:
		m.want = append(m.want, make([]byte, m.r.IntN(2*blockSize))...)
		return m.Truncate(int64(len(m.want)))
	case n == 7 && len(m.snapshots) > 0:
		seq := m.pick()
		plan, err := m.PlanRevert(ctx, m.open(seq))
		must(m.t, err)
		if err := plan.Reserve(ctx); err != nil {
			return err
		}
		m.expect(Range{End: int64(len(m.want))}, m.snapshots[seq])
		return plan.Apply(ctx, int64(len(m.want)))
	case n == 8:
		return errors.Join(m.Check(ctx), m.Seal())
	case n < 11:
		w := m.NewWriter()
		r, data := m.randomChange()
		m.expect(r, data)
		return errors.Join(w.Write(ctx, r, data), w.Flush(ctx))
	}
	return m.write(m.randomChange())
}

// checkContents reads only the data ranges, so it also checks that the rest is zero.
func checkContents(volume drivers.VolumeReader, want []byte) error {
	got := make([]byte, volume.Size())
	data, err := volume.DataRanges(Range{End: volume.Size()})
	for _, r := range data {
		err = errors.Join(err, readFull(volume, got[r.Start:r.End], r.Start))
	}
	if err == nil && !bytes.Equal(got, want) {
		return errors.New("has the wrong contents")
	}
	return err
}

func checkSnapshots(v *Volume, snapshots map[uint64][]byte) error {
	for seq, want := range snapshots {
		s, err := v.Snapshot(seq, int64(len(want)))
		if err == nil {
			err = checkContents(s, want)
		}
		if err != nil {
			return fmt.Errorf("snapshot %d: %w", seq, err)
		}
	}
	return nil
}

// checkDifferences checks that the differences turn the contents of old into those of a snapshot.
func (m *model) checkDifferences(seq uint64, old drivers.VolumeReader, contents []byte) {
	got, want := make([]byte, len(m.want)+blockSize), make([]byte, len(m.want)+blockSize)
	copy(got, contents)
	copy(want, m.snapshots[seq])
	candidates, err := Candidates(m.open(seq), old)
	must(m.t, err)
	must(m.t, Compare(m.t.Context(), m.open(seq), old, candidates, func(d Difference, data []byte) error {
		copy(got[d.Start:], data)
		return nil
	}))
	if !bytes.Equal(got, want) {
		m.t.Fatalf("the differences of snapshot %d are incomplete", seq)
	}
}
