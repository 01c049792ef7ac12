package dir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/image"
	"github.com/cairn-storage/cairn/drivers/internal/cow"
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

// CreateSnapshot takes a snapshot that is a full copy. The caller must have quiesced writes.
func (p *Pool) CreateSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) (drivers.SnapshotObject, error) {
	return p.CaptureSnapshot(ctx, drivers.CaptureSpec{
		SnapshotRequest: drivers.SnapshotRequest{Replica: id, Epoch: epoch, Snapshot: snap},
		Pause:           func() (func() error, error) { return func() error { return nil }, nil },
	})
}

// CaptureSnapshot builds the snapshot in a work directory and then renames it into place.
func (p *Pool) CaptureSnapshot(ctx context.Context, spec drivers.CaptureSpec) (drivers.SnapshotObject, error) {
	id, snap := spec.Replica, spec.Snapshot
	return runWithReplicaLock(ctx, p, id, "create snapshot", func(o *op) (drivers.SnapshotObject, error) {
		if err := cairn.CheckName("snapshot", string(snap)); err != nil {
			return drivers.SnapshotObject{}, err
		}
		f, err := o.findReadyReplica(spec.Epoch)
		if err != nil {
			return drivers.SnapshotObject{}, err
		}
		if err = o.checkSnapshotExists(id, snap); errors.Is(err, cairn.ErrNotFound) {
			if err = o.takeSnapshot(&f, spec); err != nil {
				err = o.cleanUpAfterError(err, func() error { return o.removeTree(o.snapshotWorkDir(id, snap)) })
			}
		}
		if err != nil {
			return drivers.SnapshotObject{}, err
		}
		return drivers.SnapshotObject{ID: snap, Ready: true, Root: f.exportRoot(o.snapshotDir(id, snap)), Order: uint64(slices.Index(f.Order, snap) + 1)}, nil
	})
}

// recordNewestSnapshot appends a snapshot to the order in the marker file, before the snapshot is
// renamed into place. It drops the IDs of snapshots that no longer exist.
func (o *op) recordNewestSnapshot(f *replicaState, snap cairn.SnapshotID) error {
	ready, err := listNames(filepath.Join(o.replicaDir(o.id), "snapshots"))
	if err != nil {
		return err
	}
	isGone := func(id cairn.SnapshotID) bool {
		_, found := slices.BinarySearch(ready, id)
		return !found
	}
	f.Order = append(slices.DeleteFunc(f.Order, isGone), snap)
	f.Distrusted = slices.DeleteFunc(f.Distrusted, func(id cairn.SnapshotID) bool { return id != snap && isGone(id) })
	maps.DeleteFunc(f.SnapshotSizes, func(id cairn.SnapshotID, _ int64) bool { return isGone(id) })
	if err := o.recordSnapshotSize(&f.marker, snap, o.snapshotWorkDir(o.id, snap)); err != nil {
		return err
	}
	return o.writeMarker(o.replicaDir(o.id), f.marker)
}

// newestSnapshot returns the ready snapshot that was taken or received last, or "".
func (o *op) newestSnapshot(m marker) (cairn.SnapshotID, error) {
	for _, snap := range slices.Backward(m.Order) {
		if err := o.checkSnapshotExists(o.id, snap); !errors.Is(err, cairn.ErrNotFound) {
			return snap, err
		}
	}
	return "", nil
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
// not depend on the snapshot, so the error is cairn.ErrInUse only while it is being copied. A volume's
// space may return after the call.
func (p *Pool) DeleteSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) error {
	var needsSpace bool
	err := runWithReplicaLockNoResult(ctx, p, id, "delete snapshot", func(o *op) error {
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
		// A mirrored volume deletes the ID of each new snapshot first, while its hosts wait.
		if _, err := os.Lstat(o.snapshotWorkDir(id, snap)); f.Volume && errors.Is(err, fs.ErrNotExist) && errors.Is(o.checkSnapshotExists(id, snap), cairn.ErrNotFound) {
			return nil
		}
		needsSpace = f.Volume && o.isLowOnSpace()
		return o.removeSnapshot(f, snap)
	})
	if err == nil && needsSpace {
		ctx, cancel := context.WithTimeout(ctx, fullPoolWait)
		defer cancel()
		p.cleanups.wait(ctx, id)
	}
	return err
}

func (o *op) removeSnapshot(f replicaState, snap cairn.SnapshotID) error {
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
		o.pruneLayers(f.marker)
	case err != nil:
		return err
	default:
		if err := o.removeReadySnapshot(f, snap); err != nil {
			return err
		}
	}
	return o.runModifyingStep("sync removal", func() error { return pooldir.Sync(filepath.Dir(work)) })
}

func (o *op) removeReadySnapshot(f replicaState, snap cairn.SnapshotID) error {
	if err := o.finishIntentOn(f.marker, snap); err != nil {
		return err
	}
	remaining := f.marker
	remaining.Order = slices.DeleteFunc(slices.Clone(f.Order), func(id cairn.SnapshotID) bool { return id == snap })
	newest, err := o.newestSnapshot(remaining)
	if err == nil {
		err = o.updateSpares(newest)
	}
	if err != nil {
		return err
	}
	work := o.snapshotWorkDir(o.id, snap)
	err = o.renameForRemoval("COMMIT take snapshot away", o.snapshotDir(o.id, snap), work)
	if err == nil || o.checkSnapshotExists(o.id, snap) != nil {
		o.volumes.forget(o.id, image.Path(o.snapshotDir(o.id, snap)))
	}
	if err != nil {
		return err
	}
	defer o.deferFreeing(f.marker, work)()
	o.pruneLayers(f.marker)
	return o.keepAsSpare(f, work, snap, newest)
}

// Revert exchanges the data with a copy of the snapshot or with links to its files, after removing
// the leftovers of an interrupted revert. It never skips the work because of an earlier revert to
// the same snapshot, since clients may have written in between.
func (p *Pool) Revert(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) error {
	return runWithReplicaLockNoResult(ctx, p, id, "revert", func(o *op) error {
		f, err := o.findReadyReplica(epoch)
		if err != nil {
			return err
		}
		if err := o.checkSnapshotExists(id, snap); err != nil {
			return err
		}
		if err := o.checkNotTruncated(f.marker, snap); err != nil {
			return err
		}
		if f.Volume {
			defer o.indexes.removeIndexes(id)
		}
		if err := o.finishIntent(f.marker); err != nil {
			return err
		}
		if hasLayers, err := o.hasLayers(f.marker); err != nil {
			return err
		} else if hasLayers || o.isReflinked(f.marker) && !o.isLowOnSpace() { // Reflinks cannot reserve space.
			return o.revertInPlace(&f, snap)
		}
		o.cleanups.stop(id)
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
	var err error
	if f.Linked && o.mayLink(f.marker) {
		if err = o.linkTree(snap, revertPath); err == nil {
			err = o.syncFileSystem()
		}
	} else {
		err = o.copyDurably(o.snapshotDir(o.id, snap), revertPath, f.Project)
	}
	if isDiskFull(err) { // The data is unchanged, so the caller may give up the revert.
		return fmt.Errorf("%w: %w", err, drivers.ErrOverBudget)
	} else if err != nil {
		return err
	}
	o.journals.of(o.id).stopWatching()
	if err := o.growImage(f.marker, revertPath); err != nil {
		return err
	}
	err = o.runModifyingStep("COMMIT exchange data", func() error { return pooldir.Exchange(revertPath, filepath.Join(home, "data")) })
	o.volumes.close(o.id)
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
			isLayered, err := origin.checkCloneSource(snap, want)
			if err != nil {
				return err
			}
			if !isLayered {
				return o.copyDurably(p.snapshotDir(source, snap), data, want.Project)
			}
			if err := origin.copyLayeredSnapshot(snap, data, want.Size); errors.Is(err, cow.ErrLost) {
				return fmt.Errorf("%w: %w", err, cairn.ErrCorrupt) // EIO alone may be a passing fault of the disk.
			} else if err != nil {
				return err
			}
			return o.syncFileSystem()
		})
	})
}

// checkCloneSource checks that the snapshot exists and, unless it is layered, that it fits into the
// clone.
func (o *op) checkCloneSource(snap cairn.SnapshotID, into marker) (isLayered bool, err error) {
	if err := cairn.CheckName("replica", string(o.id)); err != nil {
		return false, err
	}
	f, err := o.findReplica()
	if err != nil {
		return false, fmt.Errorf("source replica %s: %w", o.id, err)
	}
	if !f.isCommitted {
		return false, fmt.Errorf("source replica %s: partly created or partly removed: %w", o.id, cairn.ErrPrecondition)
	}
	if f.Volume != into.Volume {
		return false, fmt.Errorf("source replica %s: a share cannot be created from a volume, nor a volume from a share: %w", o.id, cairn.ErrPrecondition)
	}
	if err := o.checkSnapshotExists(o.id, snap); err != nil {
		return false, fmt.Errorf("source replica %s: %w", o.id, err)
	}
	if err := o.checkNotTruncated(f.marker, snap); err != nil {
		return false, fmt.Errorf("source replica %s: %w", o.id, err)
	}
	if isLayered, err = o.isLayered(f.marker, snap); err != nil || isLayered {
		return isLayered, err
	}
	return false, o.checkDirFits(o.snapshotDir(o.id, snap), into.Size)
}
