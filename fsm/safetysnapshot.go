package fsm

import (
	"cmp"

	"github.com/cairn-storage/cairn"
)

// A restore in place is an overwrite whose task has a safety snapshot in Task.Snapshot. One command
// requests the snapshot and takes the lock, and the copy starts when the snapshot is available. So
// no host writes between the two, and a revert undoes the restore.

// addSafetySnapshot sets the snapshot and the first step of a task that is about to start.
func (c *OverwriteVolume) addSafetySnapshot(tx *Tx, s *cairn.Share, task *cairn.Task) error {
	if t := tx.Type(s.Type); !t.Snapshots || !t.Revert {
		return wrapf(cairn.ErrNotSupported, "%s: type %s does not offer snapshots and reverts, so the restore could not be undone; restore the backup as a new volume", s.Ref(), s.Type)
	}
	if err := tx.checkCapability(s, cairn.CapRevert); err != nil {
		return err
	}
	// A revert to a snapshot of partial data would make the volume count as complete.
	if s.IsIncomplete() {
		earlier := tx.SnapshotBeforeIncomplete(s)
		if earlier == nil {
			return cairn.CauseIncomplete.Wrap(wrapf(cairn.ErrPrecondition,
				"%s: may have partial data, and no snapshot has the data from before; first revert it, or accept the data", s.Ref()), s.Name, s.Project)
		}
		task.Snapshot = earlier.ID
		return nil
	}
	task.Snapshot, task.Step = c.Snapshot, restoreSnapshotting
	_, err := (&CreateSnapshot{cairn.Snapshot{
		ID: c.Snapshot, Share: s.ID, Name: c.SnapshotName, Description: "data from before the restore of backup " + c.Backup + " in " + c.Repository,
	}}).apply(tx)
	return err
}

// SnapshotBeforeIncomplete returns the safety snapshot to which an incomplete volume can be
// reverted, or nil.
func (v *View) SnapshotBeforeIncomplete(s *cairn.Share) *cairn.Snapshot {
	if snap := v.Snapshot(s.Incomplete.Snapshot); isRevertTarget(snap) {
		return snap
	}
	return nil
}

func isRevertTarget(snap *cairn.Snapshot) bool {
	return snap != nil && snap.Status == cairn.StatusAvailable && !snap.Diverged && snap.Fault.Code != cairn.FaultMissing
}

// restoreAwaitingSnapshot returns the share's restore if it waits for its safety snapshot, or nil.
func (v *View) restoreAwaitingSnapshot(id cairn.ShareID) *cairn.Task {
	if task := v.RunningRestore(id); task != nil && task.Step == restoreSnapshotting {
		return task
	}
	return nil
}

// advanceSafetySnapshots runs at the end of the command, because reports, failovers and the removal
// of replicas can all complete or lose a snapshot.
func (tx *Tx) advanceSafetySnapshots() {
	for _, id := range tx.snapshotted {
		task := tx.restoreAwaitingSnapshot(id)
		if task == nil {
			continue
		}
		switch row, snap := *task, tx.Snapshot(task.Snapshot); {
		case isRevertTarget(snap):
			row.Step = RestoreReady
			tx.updateTask(&row)
		case snap == nil || snap.Status != cairn.StatusCreating || snap.Diverged:
			tx.failSafetySnapshot(task, cairn.FaultMissing, "was lost")
		}
	}
}

func (tx *Tx) failSafetySnapshot(task *cairn.Task, code cairn.FaultCode, why string) {
	row := *task
	row.Params, row.Snapshot = "", "" // It has overwritten nothing, so the volume stays complete.
	tx.endTask(&row, cairn.TaskFailed, cairn.Fault{Code: code, Message: truncateMessage("nothing was restored, because the safety snapshot " + why), At: tx.meta.At})
}

// describeSafetySnapshot adds why the snapshot is not available yet.
func (v *View) describeSafetySnapshot(t *cairn.Task) {
	if snap := v.Snapshot(t.Snapshot); snap != nil {
		t.Fault = cmp.Or(t.Fault, snap.Fault)
	}
}

func (v *View) waitsForRestore(t *cairn.Task) string {
	if t.Step == restoreSnapshotting {
		return v.waitsForSnapshotInstances(&cairn.Task{Share: t.Share, Subject: string(t.Snapshot)})
	}
	return v.waitsForRepository(t)
}

// cancelInPlace ends the task unless a node may be writing. That node ends it with EndAttempt.
func (tx *Tx) cancelInPlace(task *cairn.Task, c *StopTask) error {
	row := *task
	switch task.Step {
	case RestoreCopying, RestoreCancelling:
		row.Step = RestoreCancelling
		tx.updateTask(&row)
		return nil
	case restoreSnapshotting:
		row.Snapshot = ""
		if err := tx.cancelByAborting(&row, c); err != nil {
			return err
		}
		_, err := (&DeleteSnapshot{ID: task.Snapshot}).apply(tx)
		return err
	}
	return tx.cancelByAborting(task, c)
}
