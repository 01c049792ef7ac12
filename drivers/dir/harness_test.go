package dir_test

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/drivertest"
)

const poolID cairn.PoolID = "node-1/default"

// storage implements drivertest.Storage for a pool directory.
type storage struct{ drivertest.Folder }

// newStorage creates a pool directory under base.
func newStorage(t *testing.T, base string) (drivertest.Storage, func()) {
	parent, err := os.MkdirTemp(base, "cairn-dir-")
	if err != nil {
		t.Error(err)
	}
	return storage{drivertest.Folder{Path: filepath.Join(parent, "pool")}}, func() {
		makeDirsRemovable(parent)
		if err := os.RemoveAll(parent); err != nil {
			t.Error(err)
		}
	}
}

// inMemoryDir returns a directory in memory if possible. Sweeps over hundreds of crash points use
// it, because they cannot observe durability anyway. Other tests use a real disk.
func inMemoryDir(t *testing.T) string {
	const shared = "/dev/shm"
	if unix.Access(shared, unix.W_OK) == nil {
		return shared
	}
	return t.TempDir()
}

// makeDirsRemovable restores the permissions of all directories under root, so that test cleanup
// can remove them.
func makeDirsRemovable(root string) {
	_ = filepath.WalkDir(root, func(path string, d os.DirEntry, err error) error {
		if err == nil && d.IsDir() {
			return os.Chmod(path, 0o700)
		}
		return err
	})
}

func (s storage) Open(ctx context.Context, step drivertest.Step) (drivers.Pool, error) {
	p, err := dir.Open(ctx, dir.Config{Path: s.Path, PoolID: poolID, Step: step, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return nil, err // Avoid returning a nil *dir.Pool in a non-nil interface.
	}
	return p, nil
}

func (s storage) Close(p drivers.Pool) error { return p.(*dir.Pool).Close() }

// Survey reports every name that the layout in the package comment does not allow. A temporary
// marker file is allowed, because there is at most one and the next write replaces it.
func (s storage) Survey(objects []drivers.Object) (map[string]string, []string, error) {
	return s.ClassifyEntries(objects, func(object drivers.Object) (known, dirs []string) {
		known = []string{".cairn-replica", ".cairn-replica.tmp", "staging", "snapshots", "work", "spare-0", "spare-1", "spare-2", "layers", "intent.tmp"}
		if object.Ready {
			known = append(known, "data")
		}
		for _, snap := range object.Snapshots {
			known = append(known, map[bool]string{true: "snapshots/", false: "work/"}[snap.Ready]+string(snap.ID))
		}
		if object.Format == cairn.FormatBlock {
			maps, _ := filepath.Glob(filepath.Join(s.Path, string(object.ID), "layers", "*"))
			for _, path := range maps {
				known = append(known, "staging/"+filepath.Base(path)+".copy")
			}
		}
		return known, []string{"", "snapshots", "work", "staging"}
	})
}

// newHarness returns a harness that creates its pools under base.
func newHarness(base string) drivertest.Harness {
	return drivertest.Harness{
		New:  func(t *testing.T) (drivertest.Storage, func()) { return newStorage(t, base) },
		Data: drivertest.Tree{},
	}
}

func TestCrashSweep(t *testing.T) { drivertest.CrashSweep(t, newHarness(inMemoryDir(t))) }

func TestConformance(t *testing.T) {
	t.Parallel()
	drivertest.Conformance(t, newHarness(t.TempDir()))
}
