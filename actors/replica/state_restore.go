package replica

import (
	"cmp"
	"fmt"

	"github.com/cairn-storage/cairn"
)

// After the cluster state is restored from a backup, the cluster knows neither which replica of a
// share has the newest data nor the share's current size. No replica is modified or exported until
// all of them have reported their state.

// isFrozenForRecovery reports whether the replica must not be modified because the cluster state
// was just restored from a backup. The actor then only observes the replica and reports its state.
func (s *subject) isFrozenForRecovery() bool {
	return s.want.Share.Restored != 0 && s.want.Replica.Want.Presence == cairn.Present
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
	point, isSyncPoint := ParseSyncPoint(object.Reverted)
	// Led reports that the replica appears to have become active: it reverted to a sync point of
	// the previous epoch. This is only a guess, because a standby that was rolled back to such a
	// sync point looks the same.
	have.Led = isSyncPoint && point.Epoch+1 == object.Epoch
	if object.Sealed {
		have.Sealed = have.Synced
	}
}
