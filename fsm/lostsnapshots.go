package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// A standby is in sync only with every snapshot, and gets them only from the active replica. If that
// has lost one, the snapshot diverges: it is no longer replicated, and the replicas that have it are
// retained. That cannot be undone, so it happens only once a standby waits for the snapshot.

// isMissing reports whether a replica has lost its copy of a snapshot.
func isMissing(i *cairn.SnapshotInstance) bool {
	return i != nil && i.Want == cairn.Present && i.Fault.Code == cairn.FaultMissing
}

// requestReportsOnLostSnapshot makes the standbys that lack a snapshot report again, after the active
// replica has lost it. They may have received it just before.
func (r *report) requestReportsOnLostSnapshot(snap *cairn.Snapshot) {
	if r.share.Active != r.replica.ID || r.share.Restored != 0 || !r.hasVersion(HealingVersion) {
		return
	}
	for _, i := range slices.Collect(r.InstancesOf(snap.ID)) {
		if i.Replica != r.replica.ID && i.Have != cairn.Present {
			r.updateDesiredState(r.Replica(i.Replica), nil)
		}
	}
}

// divergeLostSnapshots ends the replication of the snapshots that the reporting standby can never
// receive.
func (r *report) divergeLostSnapshots() {
	if r.replica.Role != cairn.RoleStandby || !r.isReplicaPresentAndHealthy() || !r.hasVersion(HealingVersion) {
		return
	}
	// A mirror does not know whether it has caught up.
	if !r.c.Have.InSync && r.MirrorSet(r.share.ID) == nil {
		return
	}
	active := r.Replica(r.share.Active)
	for _, snap := range slices.Collect(scanIndex(r.snapshots, snapshotsFaulty, string(r.share.ID)+"\x00")) {
		own := r.Instance(snap.ID, r.replica.ID)
		isAwaited := own != nil && own.Want == cairn.Present && own.Have != cairn.Present && snap.Status == cairn.StatusAvailable && !snap.Diverged
		isRevertTarget := active.Want.Revert == snap.ID || active.Want.Back.Base == snap.ID
		if isAwaited && !isRevertTarget && isMissing(r.Instance(snap.ID, active.ID)) {
			r.divergeLostSnapshot(&r.share, snap)
		}
	}
}

// divergeLostSnapshot leaves a snapshot to the standbys that have it. If there is none, the active
// replica's fault stays, so that health reports the loss until a user deletes the snapshot.
func (tx *Tx) divergeLostSnapshot(share *cairn.Share, snap *cairn.Snapshot) {
	tx.markSnapshotDiverged(snap)
	for _, i := range slices.Collect(tx.InstancesOf(snap.ID)) {
		if i.Replica != share.Active && i.Want == cairn.Present && i.Have == cairn.Present {
			removeRow(tx, tx.instances, instanceKey(snap.ID, share.Active))
			tx.emitEvent("snapshot.diverged/restored", snap.Project, snap.Ref(), snap.Name, share.Name, tx.Node(tx.Replica(share.Active).Node).Name, tx.Node(tx.Replica(i.Replica).Node).Name)
			break
		}
	}
	_ = tx.updateSnapshotStatus(share, tx.Snapshot(snap.ID)) // Only a change of status can fail.
	tx.notifyReplicaReconcilers(share.ID)
}
