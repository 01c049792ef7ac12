package btrfs_test

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/btrfs"
	"github.com/cairn-storage/cairn/drivers/drivertest"
)

const (
	poolID cairn.PoolID = "node-1/btrfs"

	mib = 1 << 20
	gib = 1 << 30
)

// storage implements drivertest.Storage with a pool directory.
type storage struct {
	drivertest.Folder
	// subvolumes makes Plant create subvolumes instead of directories.
	subvolumes bool
}

// newHarness returns a harness that creates its pools on d.
func newHarness(d disk, subvolumes bool) drivertest.Harness {
	return drivertest.Harness{
		New: func(t *testing.T) (drivertest.Storage, func()) {
			parent, err := os.MkdirTemp(d.dir, "cairn-")
			if err != nil {
				t.Error(err)
			}
			// No cleanup is needed, because the whole disk is removed.
			return storage{drivertest.Folder{Path: filepath.Join(parent, "pool")}, subvolumes}, func() {}
		},
		Data: drivertest.Tree{},
	}
}

func (s storage) poolConfig(step drivertest.Step) btrfs.Config {
	return btrfs.Config{Path: s.Path, PoolID: poolID, Step: step, Logger: slog.New(slog.DiscardHandler)}
}

func (s storage) Open(ctx context.Context, step drivertest.Step) (drivers.Pool, error) {
	p, err := btrfs.Open(ctx, s.poolConfig(step))
	if err != nil {
		return nil, err // Avoid returning an interface that holds a nil *btrfs.Pool.
	}
	return p, nil
}

func (s storage) Close(p drivers.Pool) error { return p.(*btrfs.Pool).Close() }

func (s storage) Plant(name string) (string, error) {
	if !s.subvolumes {
		return s.Folder.Plant(name)
	}
	root := filepath.Join(s.Path, name)
	return root, runCommand("btrfs", "subvolume", "create", root)
}

func (s storage) PlantSnapshot(id cairn.ReplicaID, name string) error {
	return runCommand("btrfs", "subvolume", "snapshot", "-r", filepath.Join(s.Path, string(id), "data"), filepath.Join(s.Path, string(id), "snapshots", "@"+name))
}

// Survey reports as debris every wrong limit, and every name that the layout in the package comment
// does not allow. It allows the metadata's temporary file, because there is at most one and the
// next write replaces it.
func (s storage) Survey(objects []drivers.Object) (map[string]string, []string, error) {
	snapshots := map[string]string{}
	foreign, debris, err := s.ClassifyEntries(objects, func(object drivers.Object) (known, dirs []string) {
		if !object.Ready {
			return nil, nil
		}
		known = []string{".cairn-replica", ".cairn-replica.tmp", "data", "data/files", "data/staging", "snapshots", "receive"}
		for _, snap := range object.Snapshots {
			if snap.Ready {
				known = append(known, "snapshots/"+string(snap.ID))
			}
		}
		// The pattern is valid.
		unmanaged, _ := filepath.Glob(filepath.Join(s.Path, string(object.ID), "snapshots", "@*"))
		for _, path := range unmanaged {
			known = append(known, "snapshots/"+filepath.Base(path))
			snapshots[string(object.ID)+filepath.Base(path)] = filepath.Join(path, "files")
		}
		return known, []string{"", "data", "data/staging", "snapshots", "receive"}
	})
	if err == nil {
		maps.Copy(foreign, snapshots)
	}
	for _, object := range objects {
		if err != nil || !object.Ready {
			continue
		}
		var limit int64
		limit, err = btrfs.ReadQuotaLimit(filepath.Join(s.Path, string(object.ID), "data"))
		if volume := filepath.Base(object.Root) == "disk"; !object.Sealed && limit != object.Size && (!volume || limit != 0) || limit != 1 && object.Sealed {
			debris = append(debris, fmt.Sprintf("%s has size %d, is sealed: %t, and has limit %d", object.ID, object.Size, object.Sealed, limit))
		}
	}
	return foreign, debris, err
}

func TestConformance(t *testing.T) {
	t.Parallel()
	withDisks(t, 1, func(t *testing.T, disks ...disk) { drivertest.Conformance(t, newHarness(disks[0], true)) })
}

// TestCrashSweep uses long paths, so that incremental streams fall back to a file archive.
func TestCrashSweep(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, disks ...disk) {
		h := newHarness(disks[0], false)
		h.Data = drivertest.Tree{Deep: "two"}
		drivertest.CrashSweep(t, h)
	})
}
