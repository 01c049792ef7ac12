package dir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

func (p *Pool) snapshotDir(id cairn.ReplicaID, snap cairn.SnapshotID) string {
	return filepath.Join(p.replicaDir(id), "snapshots", string(snap))
}

func (p *Pool) snapshotWorkDir(id cairn.ReplicaID, snap cairn.SnapshotID) string {
	return filepath.Join(p.replicaDir(id), "work", string(snap))
}

// checkSnapshotExists returns cairn.ErrNotFound if an existing replica certainly has no ready
// snapshot with that ID.
func (p *Pool) checkSnapshotExists(id cairn.ReplicaID, snap cairn.SnapshotID) error {
	if err := cairn.CheckName("snapshot", string(snap)); err != nil {
		return err
	}
	_, err := os.Lstat(p.snapshotDir(id, snap))
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("snapshot %s: %w", snap, cairn.ErrNotFound)
	}
	return err
}

// CreateSnapshot copies the data to a work directory and then renames the copy into place. The
// caller must have quiesced writes.
func (p *Pool) CreateSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) (drivers.SnapshotObject, error) {
	return runWithReplicaLock(ctx, p, id, "create snapshot", func(o *op) (drivers.SnapshotObject, error) {
		if err := cairn.CheckName("snapshot", string(snap)); err != nil {
			return drivers.SnapshotObject{}, err
		}
		f, err := o.findReadyReplica(epoch)
		if err != nil {
			return drivers.SnapshotObject{}, err
		}
		object := drivers.SnapshotObject{ID: snap, Ready: true, Root: f.exportRoot(o.snapshotDir(id, snap))}
		if err := o.checkSnapshotExists(id, snap); !errors.Is(err, cairn.ErrNotFound) {
			object.Order = f.snapshotOrder(snap)
			return object, err
		}
		if err := o.takeSnapshot(&f, snap); err != nil {
			return drivers.SnapshotObject{}, o.cleanUpAfterError(err, func() error { return o.removeTree(o.snapshotWorkDir(id, snap)) })
		}
		object.Order = f.snapshotOrder(snap)
		return object, nil
	})
}

// recordNewestSnapshot appends a snapshot to the order in the marker file, before the snapshot is
// renamed into place. It drops the IDs of snapshots that no longer exist.
func (o *op) recordNewestSnapshot(f *replicaState, snap cairn.SnapshotID) error {
	order := []cairn.SnapshotID{}
	for _, old := range f.Order {
		switch err := o.checkSnapshotExists(o.id, old); {
		case err == nil:
			order = append(order, old)
		case !errors.Is(err, cairn.ErrNotFound):
			return err
		}
	}
	f.Order = append(order, snap)
	return o.writeMarker(o.replicaDir(o.id), f.marker)
}

// snapshotOrder returns a snapshot's position in creation order, starting at 1, or 0 if it is not
// recorded.
func (m *marker) snapshotOrder(snap cairn.SnapshotID) uint64 {
	return uint64(slices.Index(m.Order, snap) + 1)
}

func (o *op) takeSnapshot(f *replicaState, snap cairn.SnapshotID) error {
	work, data := o.snapshotWorkDir(o.id, snap), filepath.Join(o.replicaDir(o.id), "data")
	x, err := o.buildFileVersionIndex(snap, data)
	if err != nil {
		return err
	}
	if err := o.copyDurably(data, work, 0); err != nil {
		return err
	}
	if err := o.recordNewestSnapshot(f, snap); err != nil {
		return err
	}
	o.indexes.putIndex(o.id, x)
	return o.rename("COMMIT place snapshot", work, o.snapshotDir(o.id, snap))
}

// copyDurably replaces any leftovers at dst with a durable copy of src, in the quota project p. A
// full copy starts only if it fits into the space budget.
func (o *op) copyDurably(src, dst string, p project) error {
	if err := o.removeTree(dst); err != nil {
		return err
	}
	if err := o.copyTreeWithinSpaceBudget(src, dst, p); err != nil {
		return err
	}
	return o.syncFileSystem()
}

func (o *op) copyTreeWithinSpaceBudget(src, dst string, p project) error {
	if o.reflink {
		return o.copyTree(src, dst, p)
	}
	cost, err := pooldir.CostOf(o.ctx, src)
	if err != nil {
		return err
	}
	return o.runCopyWithinSpaceBudget(cost, func(o *op) error { return o.copyTree(src, dst, p) })
}

// DeleteSnapshot atomically moves the snapshot to a work directory and then removes it. Clones do
// not depend on the snapshot, so the error is cairn.ErrInUse only while it is being copied.
func (p *Pool) DeleteSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) error {
	return runWithReplicaLockNoResult(ctx, p, id, "delete snapshot", func(o *op) error {
		if err := cairn.CheckName("snapshot", string(snap)); err != nil {
			return err
		}
		f, err := o.findReplica()
		if errors.Is(err, cairn.ErrNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := o.acceptEpoch(&f, epoch); err != nil {
			return err
		}
		if !f.isCommitted { // The replica is being removed, along with its snapshots.
			return nil
		}
		return o.removeSnapshot(snap)
	})
}

func (o *op) removeSnapshot(snap cairn.SnapshotID) error {
	release, err := o.claims.Remove(o.snapshotDir(o.id, snap))
	if err != nil {
		return err
	}
	defer release()
	work := o.snapshotWorkDir(o.id, snap)
	if err := o.removeTree(work); err != nil {
		return err
	}
	switch err := o.checkSnapshotExists(o.id, snap); {
	case errors.Is(err, cairn.ErrNotFound):
	case err != nil:
		return err
	default:
		if err := o.renameForRemoval("COMMIT take snapshot away", o.snapshotDir(o.id, snap), work); err != nil {
			return err
		}
		if err := o.removeTree(work); err != nil {
			return err
		}
	}
	return o.runModifyingStep("sync removal", func() error { return pooldir.Sync(filepath.Dir(work)) })
}

// Revert exchanges the data with a copy of the snapshot, after removing the leftovers of an
// interrupted revert. It never skips the work because of an earlier revert to the same snapshot,
// since clients may have written in between.
func (p *Pool) Revert(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) error {
	return runWithReplicaLockNoResult(ctx, p, id, "revert", func(o *op) error {
		f, err := o.findReadyReplica(epoch)
		if err != nil {
			return err
		}
		if err := o.checkSnapshotExists(id, snap); err != nil {
			return err
		}
		// Lift the limit, because both the old and the new data count until the old data is
		// removed.
		err = o.setQuotaLimit(f.Project, unlimited)
		if err == nil {
			err = o.replaceDataWithSnapshotCopy(&f, snap)
		}
		if err == nil {
			err = o.cleanUpRevert(f)
		}
		if err != nil {
			return o.cleanUpAfterError(err, func() error { return o.cleanUpRevert(f) })
		}
		return nil
	})
}

// revertDir returns the temporary directory of a revert. It first holds the copy of the snapshot,
// and after the atomic swap with the data directory, the old data.
func (o *op) revertDir() string { return filepath.Join(o.replicaDir(o.id), "revert") }

func (o *op) replaceDataWithSnapshotCopy(f *replicaState, snap cairn.SnapshotID) error {
	home, revertPath := o.replicaDir(o.id), o.revertDir()
	if err := o.copyDurably(o.snapshotDir(o.id, snap), revertPath, f.Project); err != nil {
		return err
	}
	if err := o.growImage(f.marker, revertPath); err != nil {
		return err
	}
	err := o.runModifyingStep("COMMIT exchange data", func() error { return pooldir.Exchange(revertPath, filepath.Join(home, "data")) })
	if err != nil {
		return err
	}
	f.Reverted = snap
	return o.writeMarker(home, f.marker)
}

// cleanUpRevert restores the quota limit and removes the revert directory. The directory is removed
// last, because its presence shows that cleanup is pending.
func (o *op) cleanUpRevert(f replicaState) error {
	if err := o.setQuotaLimit(f.Project, f.Size); err != nil {
		return err
	}
	if err := o.removeTree(o.revertDir()); err != nil {
		return err
	}
	return o.runModifyingStep("sync removal", func() error { return pooldir.Sync(o.replicaDir(o.id)) })
}

// Clone creates a replica whose data is an independent copy of a snapshot.
func (p *Pool) Clone(ctx context.Context, spec drivers.CreateSpec, source cairn.ReplicaID, snap cairn.SnapshotID) (drivers.Object, error) {
	return runWithReplicaLock(ctx, p, spec.ID, "clone", func(o *op) (drivers.Object, error) {
		want := newMarker(spec, stateReady)
		want.Source = snap
		return o.ensureReplica(spec, &want, func(data string) error {
			release, err := o.claims.Read(o.snapshotDir(source, snap))
			if err != nil {
				return err
			}
			defer release()
			origin := &op{Pool: p, ctx: ctx, id: source}
			if err := origin.checkCloneSource(snap, want); err != nil {
				return err
			}
			return o.copyDurably(p.snapshotDir(source, snap), data, want.Project)
		})
	})
}

// checkCloneSource checks that the snapshot exists and fits into the clone.
func (o *op) checkCloneSource(snap cairn.SnapshotID, into marker) error {
	if err := cairn.CheckName("replica", string(o.id)); err != nil {
		return err
	}
	f, err := o.findReplica()
	if err != nil {
		return fmt.Errorf("source replica %s: %w", o.id, err)
	}
	if !f.isCommitted {
		return fmt.Errorf("source replica %s: partly created or partly removed: %w", o.id, cairn.ErrPrecondition)
	}
	if f.Volume != into.Volume {
		return fmt.Errorf("source replica %s: a share cannot be created from a volume, nor a volume from a share: %w", o.id, cairn.ErrPrecondition)
	}
	if err := o.checkSnapshotExists(o.id, snap); err != nil {
		return fmt.Errorf("source replica %s: %w", o.id, err)
	}
	return o.checkDirFits(o.snapshotDir(o.id, snap), into.Size)
}
