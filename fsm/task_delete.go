package fsm

import (
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
)

func deleteOperation() *Operation {
	return &Operation{
		Kind:      cairn.TaskDelete,
		Runner:    RunByReplicas,
		Steps:     []string{"deleting"},
		Activity:  "deleting",
		Outcome:   "gone",
		requests:  []Command{&DeleteShare{}, &DeleteOrphan{}, &DeleteGroup{}},
		succeeds:  "the share is gone from all reachable replicas, or in the recycle bin and no longer served",
		noReturn:  "the purge",
		effect:    deletesShare,
		lock:      &lock{allows: deletesShare | changesSettings, check: (*View).checkNotDeleted},
		isRemoval: true,
		progress:  (*View).deletionProgress,
		describe:  (*View).describeDeletion,
		waitsFor:  (*View).waitsForDeletion,
		permanent: retriesEveryFault(),
		abort:     (*Tx).endTask,
		cancel:    cancellation{text: "no; restore the share from the recycle bin"},
		failover:  failoverReaction{text: "is blocked if the share has clients and cannot fail over"},

		canRunWhileEncrypting: true,
	}
}

func (v *View) deletionProgress(_ *cairn.Task, s *cairn.Share) derivedTaskState {
	if !s.Deleted() {
		return derivedTaskState{state: cairn.TaskCancelled}
	}
	return runningTaskState(cairn.StatusDeleting, s.Fault)
}

func (v *View) waitsForDeletion(t *cairn.Task) string {
	return v.waitsForReplicas(t, func(r *cairn.Replica) bool { return !r.Settled() })
}

// DeleteShare deletes a share. It rejects a share with snapshots unless Snapshots is set, in which
// case it deletes them too. It succeeds for a share that is already being deleted.
type DeleteShare struct {
	ID        cairn.ShareID
	Snapshots bool `since:"3"`
	// Recycle moves the share, with its snapshots and access rules, to the recycle bin for the
	// retention time of its type, and at least until the locks of its snapshots end.
	Recycle bool `since:"3"`
	// Binned, if not 0, purges the share from the recycle bin. It must equal the time at which the
	// share entered the bin, so that a share that was restored in the meantime is not deleted.
	Binned int64 `since:"3"`
	// LeaveGroup removes the share from its group. Otherwise a member is not deleted.
	LeaveGroup bool `since:"8"`
	// NeedsSpace is set with Binned if the share is purged early, because a disk is nearly full.
	NeedsSpace bool `since:"9"`
}

func (*DeleteShare) opCode() Op                  { return OpDeleteShare }
func (c *DeleteShare) idempotencyTarget() string { return "share/" + string(c.ID) }

func (c *DeleteShare) apply(tx *Tx) (string, error) {
	if getRow(tx.unplaced, string(c.ID)) != nil {
		removeRow(tx, tx.unplaced, string(c.ID))
		return string(c.ID), nil
	}
	old, err := tx.shareIfTaskCanStart(c.ID, cairn.TaskDelete)
	if err != nil {
		return "", err
	}
	// Cancel any running task. The lock check above lets only a restore or an import through.
	if task := tx.Task(c.ID); task.Running() {
		tx.abortTask(task, cairn.TaskCancelled, cairn.Fault{})
		old = tx.Share(c.ID)
	}
	if c.Binned != old.Bin.At && c.Binned != 0 {
		return "", wrapf(cairn.ErrStale, "%s: was restored in the meantime", old.Ref())
	}
	if c.Binned != 0 && old.Status == cairn.StatusAvailable {
		if c.NeedsSpace {
			return string(c.ID), tx.evictShare(old, "share.evicted/space")
		}
		return string(c.ID), tx.purgeShare(old)
	}
	if old.Deleted() {
		return string(c.ID), nil
	}
	if old.Protected {
		return "", cairn.CauseProtected.Wrap(wrapf(cairn.ErrPrecondition, "%s: is protected from deletion; to delete it, first remove the protection", old.Ref()),
			old.Ref().Kind, old.Name, old.Project)
	}
	if c.LeaveGroup && old.Group != "" {
		if err := tx.removeShareFromGroup(tx.Group(old.Group), c.ID); err != nil {
			return "", err
		}
		old = tx.Share(c.ID)
	}
	if err := tx.checkNotInGroup(old); err != nil {
		return "", err
	}
	retainFor, handleSnapshots := time.Duration(0), tx.checkNoSnapshots
	if c.Recycle {
		retainFor = tx.recycleRetention(old)
	}
	isRecycled := retainFor > 0 || c.Recycle && tx.hasLockedSnapshots(old.ID)
	switch {
	case c.Snapshots && isRecycled:
		handleSnapshots = tx.checkCanDeleteSnapshots
	case c.Snapshots:
		handleSnapshots = tx.deleteAllSnapshots
	}
	if err := handleSnapshots(old); err != nil {
		return "", err
	}
	switch err := tx.checkDetached(old); {
	case err == nil, tx.isDetachStuck(old) && !isRecycled:
		// Proceed. A stuck detach does not block a permanent deletion, because the node removes the
		// export first.
	case tx.isDetachStuck(old):
		return "", cairn.CauseDetachStuck.Wrap(wrapf(cairn.ErrInUse, "%s: cannot finish detaching because of its fault (%s); repair it, or delete it permanently", old.Ref(), old.Fault.Message))
	default:
		return "", err
	}
	if err := tx.checkNotReserved(old); err != nil {
		return "", err
	}
	if isRecycled {
		tx.moveToRecycleBin(old, retainFor)
	} else if err := tx.startDeletion(old); err != nil {
		return "", err
	}
	tx.emitEvent("share.deleting", old.Project, old.Ref(), old.Name)
	return string(c.ID), nil
}

// isDetachStuck reports whether every host of a volume is being detached, and a fault of its
// replica keeps the node from confirming that.
func (tx *Tx) isDetachStuck(s *cairn.Share) bool {
	if !tx.hasVersion(stuckDetachVersion) || tx.Replica(s.Active).Have.Fault.Healthy() {
		return false
	}
	for rule := range tx.RulesOf(s.ID, "") {
		if !rule.State.Denied() {
			return false
		}
	}
	return true
}

// startDeletion marks a share as deleting, cancels its move, and requests deletion of all its
// replicas.
func (tx *Tx) startDeletion(old *cairn.Share) error {
	row := *old
	if err := transitionStatus(row.Ref(), &row.Status, cairn.StatusDeleting); err != nil {
		return err
	}
	putRow(tx, tx.shares, &row)
	tx.deleting = append(tx.deleting, row.ID)
	tx.expireImageOfFailedClone(old)
	if tx.Move(row.ID).Running() {
		tx.endMove(&row, cairn.TaskCancelled, cairn.Fault{})
	}
	tx.updateAllDesiredStates(row.ID, func(w *cairn.ReplicaWant) { w.Presence, w.Keep = cairn.Absent, cairn.Divergence{} })
	return nil
}

func (tx *Tx) checkNoSnapshots(s *cairn.Share) error {
	if n := len(slices.Collect(tx.SnapshotsOf(s.ID))); n > 0 {
		return wrapf(cairn.ErrInUse, "%s: has %s; delete them first", s.Ref(), plural(n, "snapshot", "snapshots"))
	}
	return tx.checkNotCopySource(s)
}

// deleteAllSnapshots deletes the snapshots of a share that is being deleted.
func (tx *Tx) deleteAllSnapshots(s *cairn.Share) error {
	tx.abandonEncryption(s.ID)
	for _, snap := range slices.Collect(tx.SnapshotsOf(s.ID)) {
		if _, err := (&DeleteSnapshot{ID: snap.ID}).apply(tx); err != nil {
			return err
		}
	}
	return tx.checkNotCopySource(s)
}

// checkCanDeleteSnapshots returns the error that deleteAllSnapshots would return, and deletes
// nothing.
func (tx *Tx) checkCanDeleteSnapshots(s *cairn.Share) error {
	for snap := range tx.SnapshotsOf(s.ID) {
		if err := tx.checkNotInGroupSnapshot(snap); err != nil {
			return err
		}
		if err := tx.checkSnapshotUnused(snap); err != nil {
			return err
		}
	}
	return tx.checkNotCopySource(s)
}

// checkNotCopySource returns an error if another share is being copied from s.
func (tx *Tx) checkNotCopySource(s *cairn.Share) error {
	if clone := tx.cloneInProgressFrom(tx.Replica(s.Active)); clone != nil {
		return tx.copyInProgressError(s, clone)
	}
	return nil
}

// A share in the recycle bin has Share.Bin set and keeps all its rows except the service address,
// so restoring it rebuilds nothing. Its states are:
//
//	Bin is set                     nodes unexport it; quotas and pool provisioning ignore it
//	                               once it has no locked snapshots
//	all nodes have unexported it   Bin.Closed: its name is free, and the API hides it
//	it expires, or a pool needs    it is deleted like any other share
//	its space
//	a user restores it             only Bin.Opened is set, if quota and capacity allow
//	it is exported again           Bin is cleared

func (*View) checkNotDeleted(s *cairn.Share) error {
	switch {
	case s.Status == cairn.StatusDeleting:
		return wrapf(cairn.ErrPrecondition, "%s: is %s, not available", s.Ref(), s.Status)
	case s.Bin.At != 0:
		return cairn.CauseDeleted.Wrap(wrapf(cairn.ErrPrecondition, "%s: is deleted; restore it first", s.Ref()), s.Ref().Kind, s.Name, s.Project)
	}
	return nil
}

func (c *DeleteShare) task(tx *Tx, _ string) taskSpec {
	if tx.Share(c.ID) == nil { // It was unplaced, so no work remains.
		return taskSpec{}
	}
	return tx.newShareTaskSpec(cairn.TaskDelete, c.ID, "")
}

func (c *DeleteOrphan) task(tx *Tx, _ string) taskSpec {
	return tx.newShareTaskSpec(cairn.TaskDelete, c.Share.ID, "")
}

func (c *DeleteGroup) taskBeforeRemoval(tx *Tx) taskSpec {
	if tx.Group(c.ID) == nil {
		return taskSpec{}
	}
	return tx.newGroupTaskSpec(cairn.TaskDelete, c.ID, func(id cairn.ShareID) taskSpec { return tx.newShareTaskSpec(cairn.TaskDelete, id, "") })
}
