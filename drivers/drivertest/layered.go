package drivertest

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/internal/cow"
)

// Data works with paths, but the volumes of a drivers.LayeredPool are written through a hook, and
// their snapshots are read through a reader. This file connects the two with temporary files.

// layersOf returns the pool if it must be involved in accessing the replica, and otherwise nil.
func layersOf(p drivers.Pool, object drivers.Object) drivers.LayeredPool {
	if layers, ok := p.(drivers.LayeredPool); ok && object.Format == cairn.FormatBlock {
		return layers
	}
	return nil
}

// fillReplica is Data.Fill for a replica. It prepares only the blocks that change, as a client's
// writes would.
func fillReplica(ctx context.Context, p drivers.Pool, d Data, object drivers.Object, seed string) error {
	layers := layersOf(p, object)
	if layers == nil {
		return d.Fill(object.Root, seed)
	}
	hook, err := layers.OpenWriteHook(ctx, object.ID)
	if err != nil {
		return err
	}
	model, err := os.CreateTemp("", "cairn-volume-")
	if err != nil {
		return err
	}
	defer os.Remove(model.Name())
	if err := errors.Join(model.Truncate(object.Size), model.Close(), d.Fill(model.Name(), seed)); err != nil {
		return err
	}
	if err := prepareDifferences(ctx, hook, model.Name(), object.Root); err != nil {
		return err
	}
	return d.Fill(object.Root, seed)
}

func prepareDifferences(ctx context.Context, hook drivers.WriteHook, wantPath, livePath string) error {
	want, err := cow.OpenFile(wantPath)
	if err != nil {
		return err
	}
	defer want.Close()
	live, err := cow.OpenFile(livePath)
	if err != nil {
		return err
	}
	defer live.Close()
	return cow.Compare(ctx, want, live, []drivers.Range{{End: live.Size()}}, func(d cow.Difference, _ []byte) error {
		return hook.Prepare(d.Start, d.Len())
	})
}

// readableRoots returns a path with the contents of each ready replica and snapshot, keyed as in
// Observation.Prints. The caller must call remove, even after an error.
func readableRoots(ctx context.Context, p drivers.Pool, objects []drivers.Object) (roots map[string]string, remove func(), err error) {
	var copies []string
	roots, remove = make(map[string]string), func() {
		for _, path := range copies {
			_ = os.Remove(path) // A leftover temporary file affects no test.
		}
	}
	for _, object := range objects {
		layers := layersOf(p, object)
		if object.Ready {
			roots[string(object.ID)] = object.Root
		}
		if object.Ready && layers != nil { // As an exporter does before it opens Root.
			if _, err := layers.OpenWriteHook(ctx, object.ID); err != nil {
				return nil, remove, fmt.Errorf("%s exists but cannot be opened: %w", object.ID, err)
			}
		}
		for _, snap := range object.Snapshots {
			name := string(object.ID) + "@" + string(snap.ID)
			if snap.Ready && layers == nil {
				roots[name] = snap.Root
			} else if snap.Ready {
				roots[name], err = copySnapshot(ctx, layers, object.ID, snap.ID)
				if copies = append(copies, roots[name]); err != nil {
					return nil, remove, fmt.Errorf("%s exists but cannot be read: %w", name, err)
				}
			}
		}
	}
	return roots, remove, nil
}

// copySnapshot copies a snapshot to a temporary file.
func copySnapshot(ctx context.Context, layers drivers.LayeredPool, id cairn.ReplicaID, snap cairn.SnapshotID) (path string, err error) {
	from, err := layers.OpenVolumeSnapshot(ctx, id, snap)
	if err != nil {
		return "", err
	}
	defer from.Close()
	to, err := os.CreateTemp("", "cairn-volume-")
	if err != nil {
		return "", err
	}
	return to.Name(), errors.Join(cow.Copy(ctx, to, from), to.Close())
}
