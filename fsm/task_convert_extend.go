package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

// A share on a volume grows beyond the limit of its file system by a conversion into a larger one.
// Task.Size is then its new size. All old replicas stay in service until the copy is durable. The
// target is no mirror, so a takeover ends the conversion.

// ExtensionByCopyVersion is the command version from which SetSize can start a conversion.
const ExtensionByCopyVersion = 11

// NeedsCopyToGrow reports whether the size exceeds the limit of the share's file system.
func NeedsCopyToGrow(s *cairn.Share, size int64) bool {
	return s.FormattedSize != 0 && (size-1)/cairn.MaxVolumeShareGrowth >= s.FormattedSize
}

func isExtensionByCopy(t *cairn.Task) bool { return t.Kind == cairn.TaskConvert && t.Size != 0 }

// deletesSnapshotsParams is Task.Params for SetSize.DeletesSnapshots.
const deletesSnapshotsParams = `{"snapshots":true}`

func needsCopyError(s *cairn.Share, size int64) error {
	err := wrapf(cairn.ErrInvalid, "%s: can have at most %s without a copy of its files, because its file system was created with %s and would be slow to mount",
		s.Ref(), cairn.FormatSize(cairn.MaxVolumeShareGrowth*s.FormattedSize), cairn.FormatSize(s.FormattedSize))
	return cairn.CauseNeedsCopy.Wrap(err, s.Ref(), size, s.Project)
}

// CheckCanExtendByCopy returns why the share's files cannot be copied into a larger volume now.
func (v *View) CheckCanExtendByCopy(s *cairn.Share) error {
	if err := cmp.Or(v.CheckLocks(s.ID, cairn.TaskConvert), v.checkServerNotMoving(s)); err != nil {
		return err
	}
	if !s.Fault.Healthy() {
		return wrapf(cairn.ErrPrecondition, "%s: cannot be copied while it has a fault: %s", s.Ref(), s.Fault.Message)
	}
	if set := v.MirrorSet(s.ID); set == nil || set.IsConverting() || v.lacksCopies(s.ID) {
		return wrapf(cairn.ErrBusy, "%s: has too few replicas in sync; try again when they have caught up", s.Ref())
	}
	for r := range v.ReplicasOf(s.ID) {
		switch {
		case r.Want.Presence != cairn.Present:
			return wrapf(cairn.ErrBusy, "%s: its replica in pool %s is still being removed; try again afterwards", s.Ref(), v.poolLabelByID(r.Pool))
		case r.IsAsync:
			return wrapf(cairn.ErrPrecondition, "%s: has an asynchronous standby, which a copy would discard; remove it first, and add it again afterwards", s.Ref())
		}
	}
	for _, task := range v.RunningTasksOf(s.ID) {
		if task.Kind == cairn.TaskBackup || task.Kind == cairn.TaskRetype {
			return v.busyError(s, task)
		}
	}
	return nil
}

func (c *SetSize) startCopy(tx *Tx, share *cairn.Share) error {
	if err := cmp.Or(checkID(cairn.KindReplica, c.CopyTo.ID), tx.CheckCanExtendByCopy(share)); err != nil {
		return err
	}
	if node, _ := c.CopyTo.Pool.Split(); !NeedsCopyToGrow(share, c.Size) || node != tx.Replica(share.Active).Node {
		return wrapf(cairn.ErrInvalid, "%s: a copy needs a size that its file system cannot reach, and a pool on the share's node", share.Ref())
	}
	task := &cairn.Task{ID: c.Task, Size: c.Size}
	if c.DeletesSnapshots {
		task.Params = deletesSnapshotsParams
	}
	if err := tx.startConversionTask(share, share, c.CopyTo, task); err != nil {
		return err
	}
	tx.emitEvent("share.extending/copy", share.Project, share.Ref(), share.Name, share.Size, c.Size, tx.poolLabelByID(c.CopyTo.Pool))
	return nil
}

// switchToLargerVolume makes the target the only replica, and gives the share its size. The leader
// then adds new mirrors. After an error, the caller must undo its writes.
func (tx *Tx) switchToLargerVolume(old *cairn.Share, task *cairn.Task) error {
	if tx.Replica(old.Active).Node != tx.Replica(task.Replica).Node {
		return wrapf(cairn.ErrStale, "%s: has moved since it was copied", old.Ref())
	}
	if err := tx.chargeReplicas(old, old.DesiredReplicas, task.Size-old.Size); err != nil {
		return err
	}
	replaced := slices.DeleteFunc(slices.Collect(tx.ReplicasOf(old.ID)), func(r *cairn.Replica) bool { return r.ID == task.Replica })
	for _, r := range replaced {
		if err := tx.reserveForSuccessor(old, r, task.Size); err != nil {
			return err
		}
	}
	if err := tx.deleteSnapshotsOfOldVolume(old, task); err != nil {
		return err
	}
	if scrub := tx.RunningScrub(old.ID); scrub != nil {
		tx.endTask(scrub, cairn.TaskCancelled, cairn.Fault{})
	}
	ended := *tx.MirrorSet(old.ID)
	ended.IsEnded = true // No old replica may be a member of the next set.
	putRow(tx, tx.mirrorSets, &ended)
	share := *old
	share.Size, share.FormattedSize = task.Size, tx.FormattedSizeFor(task.Size)
	tx.activateConversionTarget(&share, task)
	for _, r := range replaced {
		if r.Want.Presence == cairn.Present {
			tx.requestStandbyDeletion(tx.Share(share.ID), tx.Replica(r.ID))
		}
	}
	tx.recordRollback(share.ID) // The inode numbers have changed.
	tx.emitEvent("share.extended/copy", share.Project, share.Ref(), share.Name, share.Size)
	return tx.startMirroringConverted(share.ID, max(ended.MinCopies, ended.TargetCopies))
}

// deleteSnapshotsOfOldVolume deletes the share's snapshots, if the request allows that.
func (tx *Tx) deleteSnapshotsOfOldVolume(share *cairn.Share, task *cairn.Task) error {
	all := tx.SnapshotsDeletedByCopy(share)
	if len(all) > 0 && task.Params != deletesSnapshotsParams {
		err := wrapf(cairn.ErrPrecondition, "%s: has %s, which would be deleted with its old file system; first create shares from those that you need", share.Ref(), plural(len(all), "snapshot", "snapshots"))
		return cairn.CauseCopyDeletes.Wrap(err)
	}
	for _, snap := range all {
		if snap.Status == cairn.StatusCreating {
			return wrapf(cairn.ErrBusy, "%s: is being taken; try again afterwards", snap.Ref())
		}
		if err := cmp.Or(tx.checkNotInGroupSnapshot(snap), tx.checkSnapshotHasNoDependents(snap)); err != nil {
			return fmt.Errorf("%s: cannot be copied without deleting %w", share.Ref(), err)
		}
		tx.startSnapshotRemoval(snap, cairn.Absent)
		tx.emitEvent("snapshot.deleting", snap.Project, snap.Ref(), snap.Name)
	}
	return nil
}

// SnapshotsDeletedByCopy returns the snapshots that an extension by a copy has to delete.
func (v *View) SnapshotsDeletedByCopy(s *cairn.Share) []*cairn.Snapshot {
	return slices.DeleteFunc(slices.Collect(v.SnapshotsOf(s.ID)), func(snap *cairn.Snapshot) bool { return snap.Status == cairn.StatusDeleting })
}

// reserveForSuccessor makes an old replica count with the share's new size until it is deleted. For
// a mirror, that proves that its pool can take the mirror that replaces it.
func (tx *Tx) reserveForSuccessor(share *cairn.Share, r *cairn.Replica, size int64) error {
	if err := tx.checkNoUniqueData(share, r); err != nil {
		return err
	}
	growth := size - reservedBytes(share, r)
	if r.ID == share.Active || r.Want.Presence != cairn.Present {
		tx.addProvisionedBytes(r.Pool, growth, 0)
	} else if err := tx.reserveCapacity(tx.Pool(r.Pool), share.Project, growth); err != nil {
		return err
	}
	tx.updateDesiredState(r, func(w *cairn.ReplicaWant) { w.Size = size })
	return nil
}

// shrinkAbandonedTarget makes a target count like the other replicas, so that a resize can start
// before it is deleted.
func (tx *Tx) shrinkAbandonedTarget(share *cairn.Share, target *cairn.Replica) {
	tx.releaseCapacity(share, target.Pool, target.Want.Size-share.Size)
	tx.updateDesiredState(target, func(w *cairn.ReplicaWant) { w.Size = share.Size })
}

// failCopyAtTakeover ends an extension by a copy, because clients will change the files elsewhere.
func (tx *Tx) failCopyAtTakeover(task *cairn.Task, to *cairn.Replica) {
	if isExtensionByCopy(task) {
		tx.abortConversion(task, cairn.TaskFailed, cairn.Fault{Code: cairn.FaultNodeDown, At: tx.meta.At, Message: "node " + tx.Node(to.Node).Name + " took over during the copy; repeat the request"})
	}
}
