package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// Nodes delete data only if rows tell them to. So locks are enforced where rows are written, and not
// in each command: writeEntry records every write that gives up a locked snapshot or one of its
// copies, and withSavepoint undoes a change that leaves no working copy. Other checks of locks only
// give an earlier or clearer error, or keep the cluster from attempting what would be rejected.

// lockedLoss is a write that has given up a locked snapshot, or its copy on a replica.
type lockedLoss struct {
	snapshot *cairn.Snapshot
	share    *cairn.Share
	replica  *cairn.Replica // nil if the whole snapshot is given up
}

// recordLockedLosses runs before a row is replaced by next, which is nil for a removal.
func (tx *Tx) recordLockedLosses(t *rawTable, key string, next anyRow) {
	if t.name != TableSnapshots && t.name != TableInstances && t.name != TableReplicas || !tx.HasLocks() || tx.ignoresSnapshotLocks {
		return
	}
	switch old := t.get(key).(type) {
	case *cairn.Snapshot:
		if row := asRow[cairn.Snapshot](next); (row == nil || row.Status != cairn.StatusAvailable) && tx.isProtected(old) {
			tx.lockedLosses = append(tx.lockedLosses, lockedLoss{old, tx.Share(old.Share), nil})
		}
	case *cairn.SnapshotInstance:
		if row := asRow[cairn.SnapshotInstance](next); row == nil || row.Want != cairn.Present {
			tx.recordLostCopy(tx.Snapshot(old.Snapshot), tx.Replica(old.Replica), row == nil)
		}
	case *cairn.Replica:
		if row := asRow[cairn.Replica](next); row == nil || row.Want.Presence != cairn.Present || row.Want.Discard && !old.Want.Discard {
			for snap := range tx.lockedSnapshotsOf(old.Share) {
				tx.recordLostCopy(snap, old, row == nil)
			}
		}
	}
}

// recordLostCopy skips a copy that is only forgotten, on a node that an operator has declared lost.
// No node is then told to delete it.
func (tx *Tx) recordLostCopy(snap *cairn.Snapshot, r *cairn.Replica, isForgotten bool) {
	if isLockInForce(snap) && mayHaveCopy(r, tx.Instance(snap.ID, r.ID)) && (!isForgotten || !tx.Node(r.Node).Lost) {
		tx.lockedLosses = append(tx.lockedLosses, lockedLoss{snap, tx.Share(snap.Share), r})
	}
}

// checkLockedLosses returns an error unless each loss leaves a working copy of its snapshot.
func (v *View) checkLockedLosses(losses []lockedLoss) error {
	for _, loss := range losses {
		if loss.replica == nil {
			return lockedError(loss.share, loss.snapshot)
		}
		if !v.hasWorkingCopyBesides(loss.snapshot.ID, loss.replica.ID) {
			return v.lastLockedCopyError(loss.share, loss.snapshot, loss.replica)
		}
	}
	return nil
}

// isLockInForce is false until the snapshot is complete, so that its creation can still fail.
func isLockInForce(snap *cairn.Snapshot) bool {
	return snap != nil && snap.IsLocked() && snap.Status == cairn.StatusAvailable
}

// isProtected is false for a locked snapshot that every replica has reported as gone.
func (v *View) isProtected(snap *cairn.Snapshot) bool {
	return isLockInForce(snap) && slices.ContainsFunc(slices.Collect(v.InstancesOf(snap.ID)), func(i *cairn.SnapshotInstance) bool {
		return mayHaveCopy(v.Replica(i.Replica), i)
	})
}

// mayHaveCopy reports whether the replica has had the snapshot, and has not reported its loss. The
// instance may be nil.
func mayHaveCopy(r *cairn.Replica, i *cairn.SnapshotInstance) bool {
	isGone := r.Have.Presence != cairn.Present && r.Have.Fault.Code == cairn.FaultMissing
	return i != nil && i.Want == cairn.Present && i.Have == cairn.Present && r.Want.Presence == cairn.Present && !isGone
}

// hasWorkingCopyBesides reports whether another replica has the snapshot, is reachable, and has no
// known damage in it.
func (v *View) hasWorkingCopyBesides(id cairn.SnapshotID, discarded cairn.ReplicaID) bool {
	for i := range v.InstancesOf(id) {
		r := v.Replica(i.Replica)
		if r.ID == discarded || !mayHaveCopy(r, i) || !i.Fault.Healthy() || r.Want.Discard || !r.Corrupt.Healthy() || v.IsLost(r) {
			continue
		}
		set := v.MirrorSet(r.Share)
		if set == nil || !slices.ContainsFunc(set.Scrub.Damage, func(d cairn.Damage) bool { return d.Snapshot == id && d.Replica == r.ID }) {
			return true
		}
	}
	return false
}

// checkNotLocked returns the error with which the deletion of the snapshot would be rejected.
func (v *View) checkNotLocked(snap *cairn.Snapshot) error {
	if v.isProtected(snap) {
		return lockedError(v.Share(snap.Share), snap)
	}
	return nil
}

// checkNoLastLockedCopy returns the error with which discarding the replica would be rejected.
func (v *View) checkNoLastLockedCopy(r *cairn.Replica) error {
	for snap := range v.lockedSnapshotsOf(r.Share) {
		if isLockInForce(snap) && mayHaveCopy(r, v.Instance(snap.ID, r.ID)) && !v.hasWorkingCopyBesides(snap.ID, r.ID) {
			return v.lastLockedCopyError(v.Share(r.Share), snap, r)
		}
	}
	return nil
}

func lockedError(share *cairn.Share, snap *cairn.Snapshot) error {
	until := formatLockEnd(snap.LockedUntil)
	return cairn.CauseLocked.Wrap(wrapf(cairn.ErrPrecondition, "snapshot %s of %s: is locked until %s, and no user can delete it earlier", snap.Name, share.Ref(), until), until)
}

func (v *View) lastLockedCopyError(share *cairn.Share, snap *cairn.Snapshot, r *cairn.Replica) error {
	until := formatLockEnd(snap.LockedUntil)
	return cairn.CauseLastLockedCopy.Wrap(wrapf(cairn.ErrPrecondition, "snapshot %s of %s: is locked until %s, and no working replica has it besides the one in pool %s",
		snap.Name, share.Ref(), until, v.poolLabelByID(r.Pool)), until)
}
