package replica

import (
	"cmp"
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// A replica's object records the newest epoch in which it was modified. A replica that becomes
// active keeps the previous epoch on its object until its data matches the sync point that it takes
// over from. It raises the epoch before it is exported.
//
// An active replica whose object has a lower epoch has therefore never served that data in its
// current role. Its disk may have been restored from an image taken while the replica was a
// standby. On most pools a standby's live data lags behind the sync points that it has received, so
// exporting that data would hide acknowledged writes.

// hasActiveEpoch reports whether the replica is active and its object records the current epoch.
func (s *subject) hasActiveEpoch() bool {
	return s.want.Replica.Role == cairn.RoleActive && s.have.isReady() && s.have.Object.Epoch == s.want.Replica.Epoch
}

// driverEpoch returns the epoch to pass to the pool driver. It is the previous epoch while a newly
// active replica has yet to revert, so that the object's epoch is not raised early.
func (s *subject) driverEpoch() uint64 {
	row := s.want.Replica
	if row.Role == cairn.RoleActive && row.Want.Revert != "" && s.have.isReady() && !s.hasActiveEpoch() {
		return row.Epoch - 1
	}
	return row.Epoch
}

// stampEpochUnlessSealed writes the current epoch to an unsealed object. A sealed object gets the
// epoch when it is unsealed, which also precedes its export.
func (a activation) stampEpochUnlessSealed(ctx context.Context) error {
	if a.have.Object.Sealed {
		return nil
	}
	return a.stampEpoch(ctx)
}

// stampEpoch writes the active replica's epoch to its object. After a revert this is necessary even
// if the object is sealed. Pools omit partial uploads, so the reverted data may differ slightly
// from the snapshot. Without the epoch, the actor would preserve and revert that data again and
// again.
func (s *subject) stampEpoch(ctx context.Context) error {
	row := s.want.Replica
	receiver, ok := s.pool().(drivers.Receiver)
	if !ok || s.hasActiveEpoch() {
		return nil
	}
	// There is no partial stream to discard. Abandon is called only because it records its epoch.
	if err := receiver.Abandon(ctx, s.id, row.Epoch); err != nil {
		return fmt.Errorf("record epoch %d: %w", row.Epoch, err)
	}
	s.have.Object.Epoch = row.Epoch
	return nil
}

// ensureLatestData ensures that an active replica is exported with the newest data in its pool. If
// the live data may be older than the newest local sync point, it asks the state machine to have
// the live data preserved and then reverted to that sync point.
func (a activation) ensureLatestData(ctx context.Context) error {
	row, h := a.want.Replica, a.have
	if row.Role != cairn.RoleActive || row.Want.Presence != cairn.Present || row.Want.Revert != "" || row.Want.Keep != (cairn.Divergence{}) || !h.isReady() || a.hasActiveEpoch() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, a.stepTimeout(OpRevert))
	defer cancel()
	newest := h.newestSyncPoint()
	if newest == "" || !a.mayHaveStandbyData() {
		return a.stampEpochUnlessSealed(ctx)
	}
	if differs, err := a.differsFromSyncPoint(ctx, newest); err != nil || !differs {
		return cmp.Or(err, a.stampEpochUnlessSealed(ctx))
	}
	a.cfg.Logger.Warn("the disk dates from when this replica was a standby; preserving its data and continuing from its newest sync point",
		"replica", a.id, "share", row.Share, "sync_point", newest)
	return a.syncPoints.requestPreservation(ctx, cairn.Divergence{Snapshot: a.syncPoints.unsyncedSnapshotID(newest), Base: newest})
}

// differsFromSyncPoint reports whether the live data may differ from the newest sync point. It
// reuses the observation's measurement if there is one.
func (a activation) differsFromSyncPoint(ctx context.Context, newest cairn.SnapshotID) (bool, error) {
	if a.have.SyncDue && a.have.SyncPoint == newest {
		return a.have.UnsyncedBytes > 0, nil
	}
	return a.syncPoints.mayDifferFrom(ctx, newest)
}

// mayHaveStandbyData reports whether an active replica whose object has an old epoch may contain a
// standby's lagging data. A sealed object was not exported in this role, so it may. If the pool
// cannot seal, it may only if the state machine recorded that the object once had the current
// epoch. Without that record, the replica may have been promoted by the first release, which did
// not raise the object's epoch.
func (a activation) mayHaveStandbyData() bool {
	if a.have.CanSeal {
		return a.have.Object.Sealed
	}
	return a.want.Replica.Have.Epoch == a.want.Replica.Epoch
}
