package lvm_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/tree"
)

var clearSpecs = map[string]string{cairn.SpecClear: cairn.ClearZero}

// clearingPool wraps a thick pool so that all its volumes are zeroed on deletion.
type clearingPool struct{ *lvm.Thick }

func (p clearingPool) Create(ctx context.Context, spec drivers.CreateSpec) (drivers.Object, error) {
	spec.Specs = clearSpecs
	return p.Thick.Create(ctx, spec)
}

func (p clearingPool) Clone(ctx context.Context, spec drivers.CreateSpec, source cairn.ReplicaID, snap cairn.SnapshotID) (drivers.Object, error) {
	spec.Specs = clearSpecs
	return p.Thick.Clone(ctx, spec, source, snap)
}

func (p clearingPool) Adopt(ctx context.Context, spec drivers.CreateSpec, name string) (drivers.Object, error) {
	spec.Specs = clearSpecs
	return p.Thick.Adopt(ctx, spec, name)
}

type clearingStorage struct{ thickStorage }

func (s clearingStorage) Open(ctx context.Context, step drivertest.Step) (drivers.Pool, error) {
	p, err := lvm.OpenThick(ctx, s.poolConfig(step))
	if err != nil {
		return nil, err
	}
	return clearingPool{p}, nil
}

func (s clearingStorage) Close(p drivers.Pool) error { return p.(clearingPool).Close() }

// TestThickCrashSweep runs the crash sweep with volumes that are zeroed on deletion, which have
// additional steps.
func TestThickCrashSweep(t *testing.T) {
	h := newThickHarness()
	h.Every = 24
	plain := h.New
	h.New = func(t *testing.T) (drivertest.Storage, func()) {
		s, remove := plain(t)
		return clearingStorage{s.(thickStorage)}, remove
	}
	drivertest.CrashSweep(t, h)
}

// No data of a volume that is zeroed on deletion may remain on the disks, wherever its deletion was
// interrupted.
func TestZeroOnDeleteLeavesNoDataOnDisk(t *testing.T) {
	t.Parallel()
	const secret = "nobody else may read this"
	for _, tt := range []struct {
		name  string
		specs map[string]string
		left  bool
	}{{"cleared", clearSpecs, false}, {"not cleared", nil, true}} {
		t.Run(tt.name, func(t *testing.T) {
			m, dir, remove := newSimMachine(t, 0)
			defer remove()
			for last, done := 1, false; !done; last++ {
				openPool := func(step drivertest.Step) *lvm.Thick {
					p, err := lvm.OpenThick(t.Context(), thickStorage{storage{m}}.poolConfig(step))
					must(t, err)
					return p
				}
				p := openPool(nil)
				spec := drivers.CreateSpec{ID: "r1", Epoch: 1, Size: 64 << 20, Format: cairn.FormatBlock, Specs: tt.specs}
				object, err := p.Create(t.Context(), spec)
				must(t, err)
				must(t, writeTextToVolume(object.Root, secret+" 1"))
				_, err = p.CreateSnapshot(t.Context(), "r1", 1, "s1")
				must(t, err)
				must(t, writeTextToVolume(object.Root, secret+" 2"))
				spec.ID = "r2"
				_, err = p.Clone(t.Context(), spec, "r1", "s1")
				must(t, errors.Join(err, p.Revert(t.Context(), "r1", 1, "s1")))
				steps := 0
				deleteAll := func(p *lvm.Thick) error {
					return errors.Join(p.DeleteSnapshot(t.Context(), "r1", 1, "s1"), p.Delete(t.Context(), "r1", 1), p.Delete(t.Context(), "r2", 1))
				}
				err = deleteAll(openPool(func(_ string, do func() error) error {
					if steps++; steps > last {
						return errors.New("simulated process crash")
					}
					return do()
				}))
				if done = err == nil; !done {
					must(t, deleteAll(openPool(nil)))
				}
				all, err := m.listVolumes()
				must(t, err)
				left, err := diskContains(filepath.Join(dir, "disk"), secret)
				if must(t, err); left != tt.left || len(all) > 0 {
					t.Fatalf("interrupted after step %d: data remains on the disk: %t; volumes: %v", last, !tt.left, all)
				}
				done = done || tt.left
			}
		})
	}
}

func TestUnsupportedZeroOnDeleteIsRejected(t *testing.T) {
	l := newFixture(t)
	spec := drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib, Format: cairn.FormatBlock, Specs: clearSpecs}
	_, err := l.p.Create(t.Context(), spec)
	l.checkError("Create on a thin pool", err, cairn.ErrNotSupported, "shares blocks")
	spec.Specs = map[string]string{cairn.SpecClear: "shred"}
	_, err = l.p.Create(t.Context(), spec)
	l.checkError("Create with an unknown clear method", err, cairn.ErrInvalid, "want zero or none")
}

// diskContains reports whether the allocated ranges of a disk file contain text.
func diskContains(disk, text string) (found bool, err error) {
	f, err := os.Open(disk)
	if err != nil {
		return false, err
	}
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return false, err
	}
	err = tree.Extents(f, size, func(start, end int64) error {
		data := make([]byte, end-start)
		_, err := f.ReadAt(data, start)
		found = found || bytes.Contains(data, []byte(text))
		return err
	}, func() error { return nil })
	return found, errors.Join(err, f.Close())
}

func writeTextToVolume(root, text string) error { return writeTextAt(root, text, 20<<20) }

func writeTextAt(root, text string, at int64) error {
	f, err := os.OpenFile(root, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt([]byte(strings.Repeat(text+"\n", 1000)), at)
	return errors.Join(err, f.Sync(), f.Close())
}
