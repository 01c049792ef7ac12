package volume

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// createLayeredSums returns a pool with sums that have changed since their snapshot, the spec of a
// clone, and the directory of the sums.
func createLayeredSums(t *testing.T) (*dir.Pool, drivers.CreateSpec, string) {
	t.Helper()
	ctx, root := t.Context(), t.TempDir()
	pool, err := dir.Open(ctx, dir.Config{Path: root, PoolID: testPool, Logger: slog.New(slog.DiscardHandler)})
	must(t, err)
	t.Cleanup(func() { pool.Close() })
	spec := drivers.CreateSpec{ID: testReplica, Epoch: 1, Size: mib, Format: cairn.FormatBlock, Exclusive: true}
	_, err = pool.Create(ctx, spec)
	must(t, err)
	store, err := OpenStore(ctx, Config{Pool: pool, Replica: testReplica, Writers: make(chan struct{}, 1)})
	must(t, err)
	sums, err := store.CreateSums(ctx)
	must(t, err)
	device := checksum.New(checksum.Config{Cache: checksum.NewCache(mib), Logger: slog.New(slog.DiscardHandler)}, store)
	must(t, device.Create(ctx, sums, func() []drivers.Range { return nil }))
	checkpoint := func(label cairn.SnapshotID) error {
		device.Label(label)
		_, err := device.Checkpoint(ctx, func() error { return nil })
		return err
	}
	must(t, errors.Join(checkpoint(testSnapshot), sums.CreateSnapshot(ctx, testSnapshot)))
	must(t, errors.Join(checkpoint(""), sums.Close(), store.Close()))
	home := filepath.Join(root, sumsPrefix+testReplica)
	if _, err := os.Stat(filepath.Join(home, "snapshots", testSnapshot, "disk")); err == nil {
		t.Skip("needs a file system without reflinks")
	}
	spec.ID = "clone"
	return pool, spec, home
}

func TestCloneRejectsSnapshotThatReadsAsLaterVersion(t *testing.T) {
	pool, spec, home := createLayeredSums(t)
	must(t, cloneSums(t.Context(), pool, spec, testReplica, testSnapshot))
	must(t, os.WriteFile(filepath.Join(home, "layers/1.map"), nil, 0o600))
	spec.ID = "second-clone"
	must(t, pool.Close())
	must(t, os.Remove(filepath.Join(home, "staging/1.map.copy"))) // The pool would repair the map.
	pool, err := dir.Open(t.Context(), dir.Config{Path: filepath.Dir(home), PoolID: testPool, Logger: slog.New(slog.DiscardHandler)})
	must(t, err)
	defer pool.Close()
	if err := cloneSums(t.Context(), pool, spec, testReplica, testSnapshot); !errors.Is(err, cairn.ErrPrecondition) {
		t.Errorf("cloneSums() = %v, want %v", err, cairn.ErrPrecondition)
	}
}

func TestDamagedSnapshotOfSumsBlocksNoCloneOrRevert(t *testing.T) {
	truncate := func(path string) error { return os.Truncate(path, 1) }
	for name, c := range map[string]struct {
		file   string
		damage func(path string) error
	}{
		"deleted blocks":      {"layers/1.blocks", os.Remove},
		"truncated blocks":    {"layers/1.blocks", truncate},
		"deleted reference":   {"snapshots/" + testSnapshot + "/layer", os.Remove},
		"truncated reference": {"snapshots/" + testSnapshot + "/layer", truncate},
	} {
		t.Run(name, func(t *testing.T) {
			ctx := t.Context()
			pool, spec, home := createLayeredSums(t)
			must(t, c.damage(filepath.Join(home, c.file)))

			must(t, cloneSums(ctx, pool, spec, testReplica, testSnapshot))
			if _, err := pool.Stat(ctx, sumsPrefix+spec.ID); !errors.Is(err, cairn.ErrNotFound) {
				t.Errorf("the clone's checksums: %v, want none", err)
			}
			must(t, revertWithSums(ctx, pool, testReplica, testSnapshot, func() error { return nil }))
		})
	}
}

func TestExtentsOfSumsOmitHolesAfterData(t *testing.T) {
	ctx := t.Context()
	pool, err := dir.Open(ctx, dir.Config{Path: t.TempDir(), PoolID: testPool, Logger: slog.New(slog.DiscardHandler)})
	must(t, err)
	defer pool.Close()
	_, err = pool.Create(ctx, drivers.CreateSpec{ID: testReplica, Epoch: 1, Size: mib, Format: cairn.FormatBlock, Exclusive: true})
	must(t, err)
	store, err := OpenStore(ctx, Config{Pool: pool, Replica: testReplica, Writers: make(chan struct{}, 1)})
	must(t, err)
	defer store.Close()
	sums, err := store.CreateSums(ctx)
	must(t, err)
	defer sums.Close()
	must(t, sums.Write(ctx, []byte("sum"), 0))
	window := drivers.Range{End: mib / 2}
	if found, err := sums.Extents(ctx, window); err != nil || len(found) != 1 || found[0] == window {
		t.Errorf("the extents are %v, %v; want only the first page", found, err)
	}
}
