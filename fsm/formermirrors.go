package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// After a retype to asynchronous replication, each mirror discards its data and is copied again.
// Until then it is a former mirror: it has no sync point, but has the volume as of its OutOfSyncAt.

// IsFormerMirror reports whether a standby still has the data that it had as a mirror.
func IsFormerMirror(r *cairn.Replica) bool {
	return r.Want.Discard && r.Corrupt.Healthy() && r.OutOfSyncAt != 0 && r.Want.Presence == cairn.Present && r.Have.Presence == cairn.Present
}

// lastCompleteAt returns when a standby of an ending set last had all writes, or 0 if it never had.
func (tx *Tx) lastCompleteAt(set *cairn.MirrorSet, r *cairn.Replica) int64 {
	switch {
	case !tx.hasVersion(formerMirrorVersion):
		return 0
	case set.CanTakeOver(r.ID):
		return tx.meta.At
	}
	return r.OutOfSyncAt
}

// MustDelayDiscard reports whether r is the newest former mirror, and must retain its data until
// another standby is in sync. It does not wait for a standby that is down or has a fault, because
// replication might then never resume.
func (v *View) MustDelayDiscard(r *cairn.Replica) bool {
	if !IsFormerMirror(r) {
		return false
	}
	mustDelay := false
	for other := range v.ReplicasOf(r.Share) {
		isWorking := other.Want.Presence == cairn.Present && other.Have.Fault.Healthy() && v.Node(other.Node).State == cairn.NodeUp
		if other.ID == r.ID || other.Role == cairn.RoleActive || !isWorking {
			continue
		}
		isNewer := other.OutOfSyncAt > r.OutOfSyncAt || other.OutOfSyncAt == r.OutOfSyncAt && other.ID > r.ID
		if other.State == cairn.ReplicaInSync || IsFormerMirror(other) && isNewer {
			return false
		}
		mustDelay = true
	}
	return mustDelay
}

// preserveNewerFormerMirrors makes former mirrors preserve the writes that a promoted standby lacks.
// The argument is that standby's row from before the failover.
func (tx *Tx) preserveNewerFormerMirrors(promoted *cairn.Replica) {
	if !promoted.Want.Discard || !tx.hasVersion(formerMirrorVersion) {
		return
	}
	for _, r := range slices.Collect(tx.ReplicasOf(promoted.Share)) {
		if IsFormerMirror(r) && r.OutOfSyncAt > promoted.OutOfSyncAt {
			row := *r
			row.Want.Discard, row.Have.Synced = false, ""
			tx.preserveUnsyncedData(&row)
		}
	}
}

// mayResumeDiscard reports whether a retype's request to discard a standby lasts into a recovery.
// The standby does not act on it before it has reported.
func (tx *Tx) mayResumeDiscard(r *cairn.Replica) bool {
	return r.Want.Discard && r.Corrupt.Healthy() && tx.hasVersion(HistoryVersion)
}

// canResumeDiscard reports whether a standby's report shows that it has neither been active nor
// received any data since the retype.
func (tx *Tx) canResumeDiscard(r *cairn.Replica) bool {
	ended := tx.EndedMirrorSet(r.Share)
	return r.Want.Discard && ended != nil && hasReportedData(r) && r.Have.Epoch <= ended.Epoch && r.Have.Synced == "" && !r.Have.History.IsConverted
}

// resolveFormerMirrors decides which replicas discard their data at the end of a recovery. A mirror
// has no base for a stream, so a needless diverged snapshot on it would stop replication.
func (tx *Tx) resolveFormerMirrors(share *cairn.Share, chosen *cairn.Replica, isCertain bool) {
	isSameActive := chosen.ID == share.Active && !share.Recovery.HasLostReplicas
	for _, r := range slices.Collect(tx.ReplicasOf(share.ID)) {
		isResumed := isSameActive && (tx.canResumeDiscard(r) || r.Want.Discard && isUnreported(r))
		// The state may also lack a retype to synchronous replication.
		isContained := tx.MirrorSet(share.ID) == nil && hasReportedData(r) && r.Have.History.IsConverted &&
			chosen.Have.History.Contains(r.Have.History) && !tx.hasDivergedData(r) && tx.checkNoLastLockedCopy(r) == nil
		if shouldDiscard := isCertain && r.ID != chosen.ID && (isResumed || isContained); shouldDiscard != r.Want.Discard {
			tx.updateDesiredState(r, func(w *cairn.ReplicaWant) { w.Discard = shouldDiscard })
			if r.State == cairn.ReplicaInSync {
				tx.setStandbySyncState(share, tx.Replica(r.ID), cairn.ReplicaOutOfSync)
			}
		}
	}
}
