package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// errStandbyDiverged aborts a stream that would overwrite data that the active replica lacks.
var errStandbyDiverged = errors.New("has data that the active replica lacks")

// syncPointManager maintains a replica's sync points. It also saves live data that is in no sync
// point.
type syncPointManager struct{ *subject }

// pruneSyncPoints deletes the sync points that are not in keep, not exported and not pinned.
func (p syncPointManager) pruneSyncPoints(ctx context.Context, object drivers.Object, keep []cairn.SnapshotID) error {
	if _, ok := p.pool().(drivers.Snapshotter); !ok {
		return nil
	}
	served, err := p.listExports(ctx)
	if err != nil {
		return err
	}
	for _, s := range object.Snapshots {
		isExported := slices.ContainsFunc(served, func(spec drivers.ExportSpec) bool { return spec.ID.Snapshot == s.ID })
		if _, ok := ParseSyncPoint(s.ID); !ok || isExported || slices.Contains(keep, s.ID) || p.isPinned(p.id, s.ID) {
			continue
		}
		if err := volume.DeleteSnapshot(ctx, p.ref(p.want.Replica.Epoch), s.ID); err != nil && !errors.Is(err, cairn.ErrInUse) {
			return fmt.Errorf("delete sync point %s: %w", s.ID, err)
		}
	}
	return nil
}

// pruneSyncPointsIfPoolFull deletes obsolete sync points if failure is a lack of space, and returns
// failure. Pruning normally follows a successful copy, but the obsolete sync points may be the
// reason why no copy fits.
func (p syncPointManager) pruneSyncPointsIfPoolFull(ctx context.Context, failure error, object drivers.Object, keep []cairn.SnapshotID) error {
	if !errors.Is(failure, cairn.ErrNoSpace) || !object.Ready {
		return failure
	}
	keep = append(slices.Clone(keep), newestSyncPoint(readySnapshotIDs(object.Snapshots)))
	if err := p.pruneSyncPoints(ctx, object, keep); err != nil {
		return fmt.Errorf("%w; %v", failure, err)
	}
	return failure
}

// mayDifferFromSnapshot reports whether the replica's live data may differ from the snapshot. It
// returns true if snap is "".
func (p syncPointManager) mayDifferFromSnapshot(ctx context.Context, snap cairn.SnapshotID) (bool, error) {
	sender, canSend := p.pool().(drivers.Sender)
	if !canSend || snap == "" {
		return true, nil
	}
	changed, err := sender.Changed(ctx, p.id, snap)
	return changed > 0, err
}

// revertToReceivedSnapshot reverts the standby's live data to a snapshot that it received.
func (p syncPointManager) revertToReceivedSnapshot(ctx context.Context, snap cairn.SnapshotID) error {
	row := p.want.Replica
	pool := p.pool()
	receiver, receives := pool.(drivers.Receiver)
	_, reverts := pool.(drivers.Reverter)
	if !receives || !reverts {
		return fmt.Errorf("pool %s: cannot revert: %w", row.Pool, cairn.ErrNotSupported)
	}
	if err := p.discardPartialStream(ctx, receiver); err != nil {
		return err
	}
	if differs, err := p.mayDifferFromSnapshot(ctx, snap); err != nil || !differs {
		return err
	}
	return volume.Revert(ctx, p.ref(row.Epoch), snap, false)
}

// requestDivergedSnapshot asks the state machine to order a snapshot of data that only this replica
// has (Want.Keep). On success it returns cairn.ErrStale, which restarts reconciliation with a new
// view.
func (p syncPointManager) requestDivergedSnapshot(ctx context.Context, divergence cairn.Divergence) error {
	err := p.propose(ctx, &fsm.PutAside{Node: p.cfg.Node, Replica: p.id, Epoch: p.want.Replica.Epoch, Keep: divergence})
	if err != nil {
		return fmt.Errorf("preserve data that the active replica lacks: %w", err)
	}
	return fmt.Errorf("%w: %w", errStandbyDiverged, cairn.ErrStale)
}

// preserveUnsyncedWrites requests a snapshot if a standby has writes that are in none of its sync
// points. It applies to a standby whose disk dates from when the replica was active. If that disk
// was restored from an image, no other copy of those writes may exist.
func (p syncPointManager) preserveUnsyncedWrites(ctx context.Context) error {
	row := p.want.Replica
	if row.Role != cairn.RoleStandby || row.Want.Keep != (cairn.Divergence{}) || row.Want.Discard {
		return nil
	}
	newest := p.have.newestSyncPoint()
	if differs, err := p.mayDifferFromSnapshot(ctx, newest); err != nil || !differs {
		return err
	}
	return p.requestDivergedSnapshot(ctx, cairn.Divergence{Snapshot: p.unsyncedSnapshotID(newest)})
}

// unsyncedSnapshotID returns the ID of the snapshot that saves the writes made after the given sync
// point. Two disk images may have different writes after the same sync point. The ID therefore
// includes the replica's generation, which increases with each request.
func (p syncPointManager) unsyncedSnapshotID(newest cairn.SnapshotID) cairn.SnapshotID {
	return divergedSnapshotID(p.id, cairn.SnapshotID(fmt.Sprintf("%s+%d", newest, p.want.Replica.Generation)))
}

// Diverged snapshots have UUID versions of their own, by which a recovery tells them from those that
// users have created.
const (
	derivedIDVersion  = 5
	failoverIDVersion = 8 // with the layout of version 7, so that the IDs sort by time
)

// NewDivergedSnapshotID returns a unique ID for the data that a failover leaves behind.
func NewDivergedSnapshotID() cairn.SnapshotID {
	return cairn.SnapshotID(withUUIDVersion(uuid.Must(uuid.NewV7()), failoverIDVersion).String())
}

func withUUIDVersion(id uuid.UUID, version byte) uuid.UUID {
	id[6] = id[6]&0x0f | version<<4
	return id
}

func isDivergedSnapshotID(replica cairn.ReplicaID, id cairn.SnapshotID) bool {
	parsed, err := uuid.Parse(string(id))
	return err == nil && (parsed.Version() == derivedIDVersion || parsed.Version() == failoverIDVersion) || fsm.IsRecoverySnapshot(replica, id)
}

// divergedSnapshotID returns the ID of the diverged snapshot that preserves a replica's data as of
// a sync point. The ID is deterministic, so the replica's row shows whether the data was preserved,
// even after a user has deleted the snapshot.
func divergedSnapshotID(id cairn.ReplicaID, point cairn.SnapshotID) cairn.SnapshotID {
	return cairn.SnapshotID(uuid.NewSHA1(uuid.NameSpaceOID, []byte(string(id)+"@"+string(point))).String())
}
