package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// An asynchronous share usually fails over only from a node or pool that is lost, and to a standby
// that is in sync. This file has the exceptions, which lose no more than the type permits.

// unsyncedFailoverVersion is the command version from which they apply.
const unsyncedFailoverVersion = 10

// pendingRevert returns the snapshot that the active replica of an asynchronous share must revert to
// before it serves, or "". That is the target of a user's committed revert, or the sync point of a
// takeover. No client writes meanwhile, so the snapshot has all data that the share is to have.
func (v *View) pendingRevert(s *cairn.Share) cairn.SnapshotID {
	want := v.Replica(s.Active).Want
	if want.CheckOnly || s.Status != cairn.StatusAvailable || s.Restored != 0 || v.MirrorSet(s.ID) != nil || !v.hasVersion(unsyncedFailoverVersion) {
		return ""
	}
	return want.Revert
}

// FailsToRevert reports whether a fault keeps the active replica from completing a pending revert,
// which cannot be undone. A promotion rolls back instead. After a timeout, the pool may still be
// reverting.
func (v *View) FailsToRevert(s *cairn.Share) bool {
	active := v.Replica(s.Active)
	hasFailed := active.Have.Generation == active.Generation && !active.Have.Fault.Healthy() && active.Have.Fault.Code != cairn.FaultTimeout
	return hasFailed && v.pendingRevert(s) != "" && v.RunningPromotion(s.ID) == nil
}

// SharesThatFailToRevert returns the shares for which FailsToRevert is true. It reads an index, so
// healthy shares cost nothing.
func (v *View) SharesThatFailToRevert() (all []*cairn.Share) {
	for s := range scanIndex(v.shares, sharesFaulty, "") {
		if !s.Fault.Healthy() && v.FailsToRevert(s) {
			all = append(all, s)
		}
	}
	return all
}

// CanRepeatRevert reports whether a standby whose newest sync point is point has the data of the
// pending revert. A failover to it then loses nothing, however long it has been out of sync.
func (v *View) CanRepeatRevert(r *cairn.Replica, point cairn.SnapshotID) bool {
	switch target := v.pendingRevert(v.Share(r.Share)); {
	case target == "":
		return false
	case v.Snapshot(target) != nil:
		return v.RunningRevert(r.Share) != nil && v.replicaHasUsableSnapshot(r.ID, target)
	default:
		return point >= target // The IDs of sync points sort by epoch and number.
	}
}

// WasMirrorUntilRetype reports whether a standby had all writes when its volume stopped being
// synchronous, and still has them. It can take over without a sync point, and lacks the writes since
// its OutOfSyncAt. A former mirror that may have started to discard its data does not count.
func (v *View) WasMirrorUntilRetype(r *cairn.Replica) bool {
	ended := v.EndedMirrorSet(r.Share)
	return ended != nil && ended.EndedAt != 0 && ended.EndedAt == r.OutOfSyncAt && ended.Epoch == r.Epoch && v.MustDelayDiscard(r)
}

// recordAbsence notes that a standby has fallen out of sync only because its node is down.
func (tx *Tx) recordAbsence(r *cairn.Replica) {
	task := tx.Task(r.Share)
	if tx.hasVersion(unsyncedFailoverVersion) && tx.MirrorSet(r.Share) == nil && (!task.Running() || !OperationOf(task.Kind).writesData()) {
		row := *r
		row.WasInSyncIn = r.Epoch
		putRow(tx, tx.replicas, &row)
	}
}

// forgetAbsences keeps a failover from undoing a revert or reimage that the absent standbys miss.
func (tx *Tx) forgetAbsences(id cairn.ShareID) {
	for _, r := range slices.Collect(tx.ReplicasOf(id)) {
		if row := *r; row.WasInSyncIn != 0 {
			row.WasInSyncIn = 0
			putRow(tx, tx.replicas, &row)
		}
	}
}

// IsBackFromAbsence reports whether a standby whose node was down lacks only the writes since its sync
// point, like one that is in sync. It has missed no snapshot, revert, reimage or change of roles.
func (v *View) IsBackFromAbsence(r *cairn.Replica) bool {
	return r.WasInSyncIn != 0 && r.WasInSyncIn == r.Epoch && v.MirrorSet(r.Share) == nil && v.canBeInSync(r)
}

// MayTakeOverUnsynced reports whether the rows allow an automatic failover to a standby that is out of
// sync. Unless WasMirrorUntilRetype or IsBackFromAbsence is true, CanRepeatRevert must be too.
func (v *View) MayTakeOverUnsynced(r *cairn.Replica) bool {
	if r.State != cairn.ReplicaOutOfSync || r.Want.IsConversionTarget || r.Want.Back != (cairn.Divergence{}) {
		return false
	}
	if v.WasMirrorUntilRetype(r) {
		retained := *r
		retained.Want.Discard = false
		return v.canBeInSync(&retained)
	}
	return v.IsBackFromAbsence(r) || v.pendingRevert(v.Share(r.Share)) != "" && v.canBeInSync(r)
}

// allowsUnsynced reports whether an automatic failover may go to a standby that is out of sync.
func (f *Failover) allowsUnsynced(tx *Tx, to *cairn.Replica) bool {
	if tx.WasMirrorUntilRetype(to) {
		return tx.MayTakeOverUnsynced(to) && f.Snapshot == ""
	}
	return tx.MayTakeOverUnsynced(to) && (tx.IsBackFromAbsence(to) || tx.CanRepeatRevert(to, f.Snapshot))
}
