package fsm

import (
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

// applySnapshotReport applies the reported state of one snapshot on the replica. It ignores a
// snapshot instance that has been removed in the meantime.
func (r *report) applySnapshotReport(have *SnapshotHave) error {
	old, snap := r.Instance(have.Snapshot, r.replica.ID), r.Snapshot(have.Snapshot)
	switch {
	case have.IsDiverged && r.CanRecordSnapshot(&r.replica, have.Snapshot):
		r.recordRecoveredSnapshot(have)
		return nil
	case old == nil:
		return nil
	case snap == nil:
		r.recordTemporarySnapshotState(old, have)
		return nil
	case have.Fault.Code == cairn.FaultMissing && r.IsSpareDivergedCopy(&r.replica, snap.ID):
		return r.forgetSpareCopy(snap)
	}
	if old.Want != cairn.Present && have.Have == cairn.Absent && have.Fault.Healthy() {
		removeRow(r.Tx, r.instances, instanceKey(old.Snapshot, old.Replica))
		if firstRow(r.InstancesOf(snap.ID)) == nil {
			object := r.NameAfterUnmanage(snap)
			r.dropSnapshot(snap)
			if old.Want == cairn.Released {
				r.emitEventForShare(snap.Share, "snapshot.unmanaged", snap.Project, snap.Ref(), snap.Name, r.share.Name, object)
				return nil
			}
			r.emitEventForShare(snap.Share, "snapshot.deleted", snap.Project, snap.Ref(), snap.Name, r.share.Name)
			return nil
		}
		return r.updateSnapshotStatus(&r.share, snap)
	}
	row := *old
	row.Have, row.Locations, row.Fault = have.Have, have.Locations, r.mergeFault(old.Fault, have.Fault)
	if snap.Status == cairn.StatusAvailable && row.Have != cairn.Present && row.Fault.Healthy() && (snap.Diverged || r.share.Active == r.replica.ID) {
		row.Fault = r.mergeFault(old.Fault, cairn.Fault{Code: cairn.FaultMissing, Message: "snapshot is not on its replica any more"})
	}
	putRow(r.Tx, r.instances, &row)
	if isMissing(&row) && !isMissing(old) && snap.Status == cairn.StatusAvailable {
		r.requestReportsOnLostSnapshot(snap)
	}
	if r.failImpossibleSnapshot(snap, &row) {
		return nil
	}
	if snap.Status == cairn.StatusCreating && have.Have == cairn.Present && have.Cut > snap.CreatedAt && snap.GroupSnapshot == "" {
		updated := *snap
		updated.CreatedAt = have.Cut
		putRow(r.Tx, r.snapshots, &updated)
		snap = &updated
	}
	return r.updateSnapshotStatus(&r.share, snap)
}

// updateSnapshotStatuses recomputes the status of all snapshots of a share, after a replica was
// removed or changed its sync state. It drops snapshots that have no instance left.
func (tx *Tx) updateSnapshotStatuses(share *cairn.Share) {
	for _, snap := range slices.Collect(tx.SnapshotsOf(share.ID)) {
		if firstRow(tx.InstancesOf(snap.ID)) == nil {
			tx.dropSnapshot(snap)
			if snap.Status == cairn.StatusDeleting {
				tx.emitEventForShare(snap.Share, "snapshot.deleted", snap.Project, snap.Ref(), snap.Name, share.Name)
			} else {
				tx.emitEventForShare(snap.Share, "snapshot.lost", snap.Project, snap.Ref(), snap.Name, share.Name)
			}
			continue
		}
		if err := tx.updateSnapshotStatus(share, snap); err != nil {
			panic(fmt.Errorf("fsm: %w", err)) // The transition from creating to available is always legal.
		}
	}
}

// updateStandbySyncState derives the sync state of a standby from its node's report. A standby is
// in sync only if it has every snapshot that users have seen as available.
func (tx *Tx) updateStandbySyncState(id cairn.ReplicaID, inSync bool) {
	old, state := tx.Replica(id), cairn.ReplicaOutOfSync
	if old == nil || old.Role != cairn.RoleStandby {
		return
	}
	if tx.MirrorSet(old.Share) != nil {
		inSync = old.State == cairn.ReplicaInSync // A report can eject a mirror, but never admits it.
		tx.mirrored = append(tx.mirrored, old.Share)
		defer tx.forgetLostMirror(id)
		if !inSync && tx.CanAdmit(old) {
			// A report of snapshots changes no replica's row, but the primary waits for it.
			tx.notifyReplicaReconcilers(old.Share)
		}
	}
	if inSync && tx.canBeInSync(old) {
		state = cairn.ReplicaInSync
	}
	if state == old.State {
		return
	}
	share := tx.Share(old.Share)
	tx.emitEvent("replica."+string(state), share.Project, old.Ref(), share.Name, tx.poolLabel(tx.Pool(old.Pool)))
	tx.setStandbySyncState(share, old, state)
}

// setStandbySyncState sets the sync state of a standby, and recomputes the snapshot statuses that
// depend on it.
func (tx *Tx) setStandbySyncState(share *cairn.Share, old *cairn.Replica, state cairn.ReplicaState) {
	tx.putStandbySyncState(old, state)
	tx.updateSnapshotStatuses(share)
}

func (tx *Tx) putStandbySyncState(old *cairn.Replica, state cairn.ReplicaState) {
	row := *old
	row.State, row.WasInSyncIn = state, 0
	if state == cairn.ReplicaOutOfSync && old.State != state {
		row.OutOfSyncAt = tx.healthConditionStartTime()
	}
	putRow(tx, tx.replicas, &row)
}

// canBeInSync reports whether an up-to-date standby may count as in sync. It must be present,
// desired, healthy and reachable, and have every available snapshot that is replicated to it.
func (v *View) canBeInSync(r *cairn.Replica) bool {
	if r.Want.Presence != cairn.Present || r.Have.Presence != cairn.Present || !r.Have.Fault.Healthy() || !r.Corrupt.Healthy() || r.Want.Discard || v.Node(r.Node).State != cairn.NodeUp {
		return false
	}
	for i := range v.InstancesOn(r.ID) {
		snap := v.Snapshot(i.Snapshot)
		if snap != nil && i.Want == cairn.Present && i.Have != cairn.Present && snap.Status == cairn.StatusAvailable && !snap.Diverged {
			return false
		}
	}
	return true
}

// affectsSnapshotStatus reports whether a snapshot instance (one replica's copy) counts towards the
// snapshot's status. As in Manila's aggregate_status, instances on out-of-sync replicas are
// ignored. The exception is a diverged snapshot, which exists nowhere else.
func (tx *Tx) affectsSnapshotStatus(snap *cairn.Snapshot, i *cairn.SnapshotInstance) bool {
	return snap.Diverged || tx.Replica(i.Replica).State != cairn.ReplicaOutOfSync
}

// updateSnapshotStatus derives the status and fault of a snapshot from its instances.
func (tx *Tx) updateSnapshotStatus(share *cairn.Share, old *cairn.Snapshot) error {
	if tx.finishSnapshotDeletionEarly(share, old) {
		return nil
	}
	row, fault := *old, cairn.Fault{}
	for i := range tx.InstancesOf(old.ID) {
		if fault.Healthy() && tx.affectsSnapshotStatus(old, i) {
			fault = i.Fault
		}
	}
	groupSnap := tx.GroupSnapshot(old.GroupSnapshot)
	if row.Status == cairn.StatusCreating && tx.isSnapshotComplete(old) && (groupSnap == nil || groupSnap.State == cairn.GroupSnapshotAvailable) {
		if err := transitionStatus(row.Ref(), &row.Status, cairn.StatusAvailable); err != nil {
			return err
		}
		tx.emitEvent("snapshot.created", row.Project, row.Ref(), row.Name, share.Name)
	}
	row.Fault = tx.mergeFault(old.Fault, fault)
	putRow(tx, tx.snapshots, &row)
	switch {
	case row.Fault == old.Fault:
	case row.Fault.Healthy():
		tx.emitEvent("snapshot.healthy", row.Project, row.Ref(), row.Name, share.Name)
	default:
		tx.emitEvent("snapshot.faulty", row.Project, row.Ref(), row.Name, share.Name, row.Fault.Message)
	}
	return tx.updateGroupSnapshotStatus(row.GroupSnapshot)
}

// isSnapshotComplete reports whether the snapshot is present and healthy on every replica that
// determines its status.
func (tx *Tx) isSnapshotComplete(snap *cairn.Snapshot) bool {
	for i := range tx.InstancesOf(snap.ID) {
		if tx.affectsSnapshotStatus(snap, i) && (i.Have != cairn.Present || !i.Fault.Healthy()) {
			return false
		}
	}
	// The snapshot may be the reason why the mirrors have left, and must then still be able to fail.
	isMember := func(r *cairn.Replica) bool { return r.State != cairn.ReplicaOutOfSync }
	set := tx.MirrorSet(snap.Share)
	return set == nil || tx.countNodes(snap.Share, isMember) >= set.MinCopies || !tx.hasVersion(TaskFailuresVersion)
}
