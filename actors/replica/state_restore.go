package replica

import (
	"cmp"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// After the cluster state is restored from a backup or recovered without its quorum, the cluster
// knows neither which replica of a share has the newest data nor the share's current size. No
// replica is modified or exported until it has been compared with the others.

// isFrozenForRecovery reports whether the replica must not be modified because the cluster state
// may be older than its data. The actor then only observes the replica and reports its state.
func (s *subject) isFrozenForRecovery() bool {
	return (s.want.Share.Restored != 0 || s.want.Replica.Want.IsUnverified) && s.want.Replica.Want.Presence == cairn.Present
}

// unrecordedSnapshots returns the snapshots that only the lost state knew. Without a row, nothing
// would keep a move or a reseed from deleting them.
func (r reporter) unrecordedSnapshots() (list []fsm.SnapshotHave) {
	if !r.isFrozenForRecovery() || r.view.CommandVersion() < fsm.HistoryVersion {
		return nil
	}
	for _, id := range readySnapshotIDs(r.have.Object.Snapshots) {
		if IsInternalSnapshot(id) || !r.view.CanRecordSnapshot(r.want.Replica, id) {
			continue
		}
		found := fsm.SnapshotHave{Snapshot: id, Have: cairn.Present, IsDiverged: true}
		if !isDivergedSnapshotID(r.id, id) {
			found.Cut = CreationTime(string(id))
		}
		list = append(list, found)
	}
	return list
}

// checkReplicaNotLost returns an error if the replica was once reported present but is now missing
// or incomplete. planSteps makes the same check.
func (h *observation) checkReplicaNotLost(w *Want) error {
	if h.isReady() || w.Replica.Have.Presence != cairn.Present {
		return nil
	}
	return cmp.Or(h.Damage, fmt.Errorf("dataset is gone from the pool: %w", cairn.ErrNotFound))
}

// addRecoveryStateToReport reports the facts that the state machine uses to pick the newest replica
// after a restore of the cluster state:
//   - the epoch of the replica's storage object;
//   - its newest sync point;
//   - whether clients may have written since that sync point;
//   - whether the replica appears to have become active in that epoch.
func (a *asyncStrategy) addRecoveryStateToReport(have *cairn.ReplicaHave) {
	have.Epoch, have.Synced, have.Sealed, have.InSync = 0, "", "", false
	if a.observeErr != nil || !a.have.isReady() {
		return
	}
	object := a.have.Object
	have.Epoch, have.Synced = object.Epoch, newestSyncPoint(readySnapshotIDs(object.Snapshots))
	have.Led = seemsToHaveLed(*object)
	if object.Sealed && !object.WasActive {
		have.Sealed = have.Synced
	}
	if a.view.CommandVersion() < fsm.HistoryVersion {
		return
	}
	have.History = syncPointHistory(a.pool(), *object)
	if point, ok := ParseSyncPoint(have.Synced); ok && !have.History.IsSource && !have.Led {
		// A standby's epoch also rises without new data, for example when it preserves its own.
		have.History.Term = point.Epoch
	}
	// Metadata is left from an earlier conversion, unless it has a later term.
	if h, ended := a.have.MirrorHistory, a.view.EndedMirrorSet(a.want.Share.ID); h.Term > 0 && (ended == nil || h.Term > ended.Term) && !h.IsPartial {
		h.IsConverted = true
		have.History, have.Synced = h, ""
	}
}

// seemsToHaveLed reports whether a replica has reverted to a sync point of the previous epoch, as one
// does that becomes active. A standby that was rolled back to such a sync point looks the same.
func seemsToHaveLed(object drivers.Object) bool {
	point, isSyncPoint := ParseSyncPoint(object.Reverted)
	return isSyncPoint && point.Epoch+1 == object.Epoch
}

// syncPointHistory returns the history of an asynchronous replica. The positions of its sync points
// leave gaps for the writes between them.
func syncPointHistory(pool drivers.Pool, object drivers.Object) cairn.ReplicaHistory {
	_, canSeal := pool.(drivers.Sealer)
	point, _ := ParseSyncPoint(newestSyncPoint(readySnapshotIDs(object.Snapshots)))
	position := point.Epoch<<34 | point.Seq<<2
	h := cairn.ReplicaHistory{Term: object.Epoch, Settled: position, Changed: position, IsSource: object.WasActive || canSeal && !object.Sealed}
	if h.IsSource || !object.Sealed {
		h.Changed++
	}
	return h
}

// addRecoveryStateToReport reports the history of a mirror. It reports the newest sync point only
// if the live data may be inconsistent or older than that.
func (m *syncStrategy) addRecoveryStateToReport(have *cairn.ReplicaHave) {
	volume := m.findMirrorVolume(m.id)
	if m.view.CommandVersion() < fsm.HistoryVersion {
		if volume != nil && !m.want.Replica.IsAsync {
			// The state machine picks the replica with the greatest value.
			have.Synced = cairn.SnapshotID(fmt.Sprintf("era-%016x", uint64(volume.Settled())))
		}
		return
	}
	have.Epoch, have.History = m.have.Object.Epoch, cairn.ReplicaHistory{IsPartial: true}
	point, hasPoint := ParseSyncPoint(m.have.newestSyncPoint())
	switch {
	case volume != nil:
		have.History, have.Term = volume.History(), volume.Term()
	case !m.have.MirrorHistory.IsKnown() && (!hasPoint || point.At.UnixNano() > m.set.Scrub.Since):
		// A retype has deleted the metadata. A standby that missed the conversion has none either,
		// but its sync point predates the set.
		have.History, have.Led = syncPointHistory(m.pool(), *m.have.Object), seemsToHaveLed(*m.have.Object)
		have.History.IsConverted = true
	}
	if have.History.IsPartial || have.History.IsConverted {
		have.Synced = m.have.newestSyncPoint()
	}
}
