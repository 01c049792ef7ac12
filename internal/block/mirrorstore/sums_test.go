package mirrorstore

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
)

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
			ctx, root := t.Context(), t.TempDir()
			pool, err := dir.Open(ctx, dir.Config{Path: root, PoolID: testPool, Logger: slog.New(slog.DiscardHandler)})
			must(t, err)
			defer pool.Close()
			spec := drivers.CreateSpec{ID: testReplica, Epoch: 1, Size: mib, Format: cairn.FormatBlock, Exclusive: true}
			_, err = pool.Create(ctx, spec)
			must(t, err)
			store, err := Open(ctx, Config{Pool: pool, Replica: testReplica, Writers: make(chan struct{}, 1)})
			must(t, err)
			sums, err := store.CreateSums(ctx)
			must(t, err)
			must(t, sums.CreateSnapshot(ctx, testSnapshot))
			must(t, errors.Join(sums.Write(ctx, []byte("newer"), 0), sums.Close(), store.Close()))
			home := filepath.Join(root, sumsPrefix+testReplica)
			if _, err := os.Stat(filepath.Join(home, "snapshots", testSnapshot, "disk")); err == nil {
				t.Skip("needs a file system without reflinks")
			}
			must(t, c.damage(filepath.Join(home, c.file)))

			spec.ID = "clone"
			must(t, Clone(ctx, pool, spec, testReplica, testSnapshot))
			if _, err := pool.Stat(ctx, sumsPrefix+spec.ID); !errors.Is(err, cairn.ErrNotFound) {
				t.Errorf("the clone's checksums: %v, want none", err)
			}
			must(t, Revert(ctx, pool, testReplica, testSnapshot, func() error { return nil }))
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
	store, err := Open(ctx, Config{Pool: pool, Replica: testReplica, Writers: make(chan struct{}, 1)})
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
