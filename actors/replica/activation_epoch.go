package replica

import (
	"cmp"
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// A replica's storage object (its dataset or volume) records the newest epoch in which it was
// modified. When a standby becomes active, it first reverts its data to the sync point that it
// takes over from. It then raises the object's epoch, and only then is it exported.
//
// So if an active replica's object has an older epoch, clients have not used that data since the
// replica became active. The disk may have been restored from an image taken while the replica was
// a standby. On most pools a standby's live data lags behind the sync points that it has received,
// so exporting that data would hide acknowledged writes.

// isActiveWithCurrentEpoch reports whether the replica is active and its storage object is tagged
// with the current epoch.
func (s *subject) isActiveWithCurrentEpoch() bool {
	return s.want.Replica.Role == cairn.RoleActive && s.have.isReady() && s.have.Object.Epoch == s.want.Replica.Epoch
}

// driverEpoch returns the epoch to pass to the pool driver. It is the previous epoch while a newly
// active replica has yet to revert, so that the object's epoch is not raised early.
func (s *subject) driverEpoch() uint64 {
	row := s.want.Replica
	if row.Role == cairn.RoleActive && row.Want.Revert != "" && s.have.isReady() && !s.isActiveWithCurrentEpoch() {
		return row.Epoch - 1
	}
	return row.Epoch
}

// writeEpochUnlessReadOnly stores the current epoch on the replica's object, unless the object is
// sealed (read-only). A sealed object gets the epoch when it is made writable, before it is
// exported.
func (a activation) writeEpochUnlessReadOnly(ctx context.Context) error {
	if a.have.Object.Sealed {
		return nil
	}
	return a.storeEpochOnStorageObject(ctx)
}

// storeEpochOnStorageObject stores the active replica's epoch on its storage object. After a revert
// this is necessary even if the object is read-only. A revert drops partial uploads, so the
// reverted data may differ slightly from the snapshot. If the object kept its old epoch, the actor
// would take that difference for stale data, and save and revert it forever.
func (s *subject) storeEpochOnStorageObject(ctx context.Context) error {
	row := s.want.Replica
	receiver, ok := s.pool().(drivers.Receiver)
	if !ok || s.isActiveWithCurrentEpoch() {
		return nil
	}
	// Call Abandon only for its side effect of storing the epoch. There is no partial stream to
	// discard.
	if err := receiver.Abandon(ctx, s.id, row.Epoch); err != nil {
		return fmt.Errorf("record epoch %d: %w", row.Epoch, err)
	}
	s.have.Object.Epoch, s.have.Object.WasActive = row.Epoch, false
	return nil
}

// recordActiveRole records on the pool that the live data is the share's newest. A share that has
// never been replicated needs no record. A failure must not keep the share from being served: the
// next pass retries.
func (a activation) recordActiveRole(ctx context.Context) {
	row := a.want.Replica
	recorder, ok := a.pool().(drivers.RoleRecorder)
	if !ok || !a.isActiveWithCurrentEpoch() || a.have.Object.WasActive || !a.want.isWritable() || row.Want.Revert != "" {
		return
	}
	if row.Epoch == 1 && len(a.want.Standbys) == 0 && a.have.newestSyncPoint() == "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, a.cfg.StepTimeout)
	defer cancel()
	if err := recorder.RecordActive(ctx, a.id, row.Epoch); err != nil {
		a.cfg.Logger.Warn("cannot record the active role on the pool; a recovery of the cluster may continue from the newest sync point",
			"replica", a.id, "share", row.Share, "error", err)
	}
}

// ensureLatestData ensures that an active replica is exported with the newest data in its pool. The
// live data may be older than the newest local sync point. In that case it asks the state machine
// to order a snapshot of the live data, followed by a revert to the sync point.
func (a activation) ensureLatestData(ctx context.Context) error {
	row, h := a.want.Replica, a.have
	if row.Role != cairn.RoleActive || row.Want.Presence != cairn.Present || row.Want.Revert != "" || row.Want.Keep != (cairn.Divergence{}) || !h.isReady() || a.isActiveWithCurrentEpoch() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, a.stepTimeout(OpRevert))
	defer cancel()
	newest := h.newestSyncPoint()
	if newest == "" || !a.mayHaveStaleStandbyData() {
		return a.writeEpochUnlessReadOnly(ctx)
	}
	if row.Want.Adopt == string(row.ID) && a.want.Share.HasBlockReplicas() {
		// An orphaned primary has its role in the mirror metadata.
		switch history, _, err := OrphanHistory(ctx, a.pool(), *h.Object); {
		case err != nil:
			return wrapPoolError("history", err)
		case history.IsSource && !history.IsPartial:
			return a.storeEpochOnStorageObject(ctx)
		}
	}
	if differs, err := a.differsFromSyncPoint(ctx, newest); err != nil || !differs {
		return cmp.Or(err, a.writeEpochUnlessReadOnly(ctx))
	}
	a.cfg.Logger.Warn("the disk dates from when this replica was a standby; preserving its data and continuing from its newest sync point",
		"replica", a.id, "share", row.Share, "sync_point", newest)
	return a.syncPoints.requestDivergedSnapshot(ctx, cairn.Divergence{Snapshot: a.syncPoints.unsyncedSnapshotID(newest), Base: newest})
}

// differsFromSyncPoint reports whether the live data may differ from the newest sync point. It
// reuses the observation's measurement if there is one.
func (a activation) differsFromSyncPoint(ctx context.Context, newest cairn.SnapshotID) (bool, error) {
	if a.have.SyncDue && a.have.SyncPoint == newest {
		return a.have.UnsyncedBytes > 0, nil
	}
	return a.syncPoints.mayDifferFromSnapshot(ctx, newest)
}

// mayHaveStaleStandbyData reports whether an active replica whose object has an old epoch may still
// contain lagging data from its time as a standby. It does not if it was active in that epoch.
//
// If the pool can make objects read-only, the answer is true for a read-only object, which has not
// been exported since the promotion. On other pools, it is true only if the state machine recorded
// that the object once had the current epoch. An old epoch alone proves nothing, because Cairn's
// first release did not raise the object's epoch on promotion.
func (a activation) mayHaveStaleStandbyData() bool {
	if a.have.Object.WasActive {
		return false
	}
	hadEpoch := a.want.Replica.Have.Epoch == a.want.Replica.Epoch
	if a.have.CanSeal {
		// A former mirror takes over without a revert, and its data is newer than any sync point.
		return a.have.Object.Sealed && (hadEpoch || a.view.EndedMirrorSet(a.want.Share.ID) == nil)
	}
	return hadEpoch
}
