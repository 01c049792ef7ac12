package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// switchActiveReplica gives the active role to the replica "to", which starts from the sync point
// keep.Base. It raises the epoch of all replicas, which fences the old active replica.
//
// In a failover, the old active replica must preserve its writes after keep.Base in the snapshot
// keep.Snapshot. There are two exceptions, in which the old replica has had no new writes:
//   - It still has to preserve data from an earlier failover. The earlier request then stays.
//   - It had not finished its own takeover. It then becomes a standby again, and its data may be
//     older than its sync points.
func (tx *Tx) switchActiveReplica(share *cairn.Share, to *cairn.Replica, keep cairn.Divergence) {
	tx.failPendingGroupSnapshot(share, cairn.Fault{Code: cairn.FaultNodeDown, Message: "node " + tx.Node(to.Node).Name + " took over meanwhile"})
	if !tx.isRecovering(share) {
		tx.resolveMissingSnapshots(share, to)
	}
	tx.deleteIncompleteCopies(share, tx.Replica(share.Active))
	unserved, isMirrored := tx.isTakeoverPending(share), tx.MirrorSet(share.ID) != nil
	if isMirrored {
		keep = cairn.Divergence{} // A mirror has the live data, so it does not revert.
	}
	tx.convertToMirror(tx.Replica(to.ID))
	all := slices.Collect(tx.ReplicasOf(share.ID))
	epoch := uint64(0)
	for _, r := range all {
		epoch = max(epoch, r.Epoch)
	}
	for _, old := range all {
		row := *old
		row.Epoch, row.Generation = epoch+1, row.Generation+1
		row.Want.Sealed, row.Want.SyncTo = false, ""
		if row.ID == to.ID || row.ID == share.Active { // Another standby may be in preserveSyncPoint.
			row.Want.Back = cairn.Divergence{}
		}
		switch row.ID {
		case to.ID:
			row.Role, row.State = cairn.RoleActive, cairn.ReplicaActive
			row.Want.Revert = tx.snapshotToResumeFrom(share, to, keep.Base)
			clearCorruptionFault(&row)
		case share.Active:
			row.Role, row.State, row.Want.Revert = cairn.RoleStandby, cairn.ReplicaOutOfSync, ""
			row.Want.Source, row.Want.SourceReplica, row.Want.Adopt = "", "", ""
			row.OutOfSyncAt = tx.healthConditionStartTime()
			switch {
			case keep.Snapshot == "" && row.Want.Keep == (cairn.Divergence{}) && tx.canBeInSync(&row):
				row.State = cairn.ReplicaInSync
			case keep.Snapshot != "" && row.Want.Keep == (cairn.Divergence{}) && !unserved:
				row.Want.Keep = keep
			}
		}
		putRow(tx, tx.replicas, &row)
	}
	row := *share
	row.Active = to.ID
	row.Fault = tx.deriveShareFault(&row, tx.Replica(to.ID))
	putRow(tx, tx.shares, &row)
	tx.updateSnapshotStatuses(&row)
	switch {
	case !isMirrored:
	case tx.Replica(to.ID).Want.Revert != "":
		tx.requestRescan(&row)
	case to.State != cairn.ReplicaInSync:
		// The new primary does not know how it differs from the members.
		tx.ejectMirrors(&row)
	}
}

// isTakeoverPending reports whether a newly active replica still has to revert to its sync point,
// and so has never served clients. A revert that a user requested does not count, because the
// replica served clients before it.
func (tx *Tx) isTakeoverPending(share *cairn.Share) bool {
	return tx.hasVersion(unservedVersion) && tx.Replica(share.Active).Want.Revert != "" && tx.RunningRevert(share.ID) == nil
}

// resolveMissingSnapshots handles the snapshots that the next active replica lacks. Such a snapshot
// is never taken again, because its name would then stand for another point in time. An available
// snapshot is marked as diverged and stays only on the replicas that have it. A snapshot that is
// still being created is deleted, because an unreachable replica may already have taken it.
func (tx *Tx) resolveMissingSnapshots(share *cairn.Share, to *cairn.Replica) {
	for _, snap := range slices.Collect(tx.SnapshotsOf(share.ID)) {
		instance := tx.Instance(snap.ID, to.ID)
		switch {
		case instance == nil || instance.Want != cairn.Present || instance.Have == cairn.Present || snap.Diverged:
		case snap.Status == cairn.StatusCreating:
			tx.startSnapshotRemoval(snap, cairn.Absent)
			tx.failSnapshotTask(snap, cairn.FaultNodeDown, "was not finished before node "+tx.Node(to.Node).Name+" took over; it is deleted")
			tx.emitEvent("snapshot.failed", snap.Project, snap.Ref(), snap.Name, share.Name, tx.Node(to.Node).Name)
		case snap.Status == cairn.StatusAvailable:
			tx.markSnapshotDiverged(snap)
			tx.emitEvent("snapshot.diverged", snap.Project, snap.Ref(), snap.Name, share.Name, tx.Node(to.Node).Name)
		}
	}
}

// markSnapshotDiverged marks a snapshot that the active replica lacks as diverged, so that it is no
// longer replicated. If all its instances were already lost, their faults are kept.
func (tx *Tx) markSnapshotDiverged(snap *cairn.Snapshot) {
	row := *snap
	row.Diverged = true
	putRow(tx, tx.snapshots, &row)
	tx.detachSnapshotHosts(&row)
	all := slices.Collect(tx.InstancesOf(snap.ID))
	exists := slices.ContainsFunc(all, func(i *cairn.SnapshotInstance) bool { return i.Have == cairn.Present })
	for _, i := range all {
		if i.Have != cairn.Present && (exists || i.Fault.Healthy()) {
			removeRow(tx, tx.instances, instanceKey(i.Snapshot, i.Replica))
		}
	}
}
