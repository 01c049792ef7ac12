package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// A standby may hold the only good copy of the data, however healthy the active replica appears. A
// user snapshot is therefore deleted for a refetch only when three conditions hold: the cluster
// does not count the standby as in sync, the active replica has every affected snapshot, and the
// active replica can read them completely.

// errNeedsRollback aborts an incremental stream because the standby has snapshots newer than the
// stream's base snapshot.
var errNeedsRollback = errors.New("has to be rolled back first")

// rewinder rolls a standby back to a snapshot that the active replica also has, so that the standby
// can receive the next incremental stream.
type rewinder struct {
	*transfer
	syncPoints syncPointManager
}

// rollBackToStreamBase rolls the standby back to the base snapshot of the offered stream. If that
// deletes user snapshots, it first verifies that they can be fetched again.
func (r rewinder) rollBackToStreamBase(ctx context.Context, l lineage) error {
	if l.needsSnapshotRefetch() {
		return r.rollBackToRefetchSnapshots(ctx, l)
	}
	return r.rollBackToSnapshot(ctx, l.object, l.offer.Base, errNeedsRollback)
}

// preserveDivergedData saves data that only the standby has. It asks the state machine for a
// snapshot, which the next plan creates. If the standby's data equals the incoming stream's base
// snapshot, there is nothing to save, and the standby just rolls back.
func (r rewinder) preserveDivergedData(ctx context.Context, l lineage) error {
	newest := l.divergentSyncPoint()
	if err := r.syncPoints.revertToReceivedSnapshot(ctx, newest); err != nil {
		return fmt.Errorf("preserve data that the active replica lacks: %w", err)
	}
	if differs, err := r.syncPoints.mayDifferFromSnapshot(ctx, l.offer.Base); err != nil || !differs {
		return cmp.Or(err, r.rollBackToStreamBase(ctx, l))
	}
	r.cfg.Logger.Warn("standby has data that the active replica lacks; preserving it before resuming replication",
		"replica", r.id, "share", r.want.Share.ID, "node", r.want.ActiveNode, "sync_point", newest)
	return r.syncPoints.requestDivergedSnapshot(ctx, cairn.Divergence{Snapshot: divergedSnapshotID(r.id, newest), Base: l.offer.Base})
}

// discardCorruptData deletes the data of a corrupt standby, after verifying that the active replica
// can send a full copy. The copy starts once the state machine has cleared Want.Discard.
func (r rewinder) discardCorruptData(ctx context.Context, receiver drivers.Receiver, object drivers.Object) error {
	if err := r.discardPartialStream(ctx, receiver); err != nil {
		return err
	}
	if object.ID == "" {
		return nil
	}
	return r.rollBackToRefetchSnapshots(ctx, lineage{want: r.want, object: object})
}

// rollBackToRefetchSnapshots rolls the standby back to the base snapshot of the incoming stream, or
// deletes the standby if the stream is a full one. This deletes user snapshots, so it first
// verifies that the active replica can send them all again.
func (r rewinder) rollBackToRefetchSnapshots(ctx context.Context, l lineage) error {
	object, offer := l.object, l.offer
	if err := r.checkStandbyNotInSync(); err != nil {
		return err
	}
	later := snapshotsAfter(object, offer.Base)
	kept := readySnapshotIDs(object.Snapshots)
	sendable, err := r.verifyCanRefetchSnapshots(ctx, kept[:len(kept)-len(later)])
	if err != nil {
		return err
	}
	for _, id := range later {
		if r.want.replicatedSnapshot(id) != nil && !slices.Contains(sendable, id) {
			if l.divergentSyncPoint() != "" {
				return r.syncPoints.requestDivergedSnapshot(ctx, cairn.Divergence{})
			}
			return fmt.Errorf("must be fetched again from %q on, but has snapshot %s, which the active replica does not have: %w", offer.Base, id, cairn.ErrInUse)
		}
	}
	if offer.Base == "" {
		return r.deleteStandbyForReseed(ctx, object)
	}
	return r.rollBackToSnapshot(ctx, object, offer.Base, errNeedsRollback)
}

// checkStandbyNotInSync returns an error while the cluster counts the standby as in sync, because
// the standby could be promoted at any moment. The error causes the actor to report the standby as
// out of sync, so the check passes on the next reconciliation.
func (r rewinder) checkStandbyNotInSync() error {
	if r.want.Replica.State != cairn.ReplicaInSync {
		return nil
	}
	return fmt.Errorf("must be fetched again in part, but still counts as in sync: %w", cairn.ErrBusy)
}

// verifyCanRefetchSnapshots proves that the active replica can send every snapshot after those in
// the have argument, by pulling and discarding them. It returns the snapshots that were sent.
func (r rewinder) verifyCanRefetchSnapshots(ctx context.Context, have []cairn.SnapshotID) (sent []cairn.SnapshotID, err error) {
	row := r.want.Replica
	actors.SetStep(ctx, "verify the active replica's data before deleting local snapshots")
	request := PullRequest{Share: row.Share, Standby: r.id, Epoch: row.Epoch, Have: slices.Clone(have)}
	// newest is the newest sync point at the start. Stop after it, because new sync points may keep
	// appearing.
	var newest cairn.SnapshotID
	for {
		offer, err := r.cfg.Puller.Pull(ctx, r.want.ActiveNode, request, func(_ Offer, stream io.Reader) error {
			_, err := io.Copy(io.Discard, stream)
			return err
		})
		switch {
		case err != nil:
			return nil, fmt.Errorf("%w from node %s, so the data here is kept: %w", errSource, r.nodeName(r.want.ActiveNode), err)
		case offer.Snapshot == "":
			return sent, nil
		case slices.Contains(request.Have, offer.Snapshot):
			return nil, fmt.Errorf("%w from node %s: snapshot %s was offered twice", errSource, r.nodeName(r.want.ActiveNode), offer.Snapshot)
		}
		sent, request.Have = append(sent, offer.Snapshot), append(request.Have, offer.Snapshot)
		if newest == "" {
			newest = offer.Newest
		}
		if _, ok := ParseSyncPoint(offer.Snapshot); ok && offer.Snapshot > newest {
			return sent, nil
		}
	}
}

// rollBackToSnapshot deletes the standby's snapshots after base and reverts its live data to base.
// This loses no data:
//   - Writes that the replica accepted while it was active were already saved (Want.Keep).
//   - All other data came from an active replica.
//   - Sync points after base belong to an abandoned history.
//   - verifyCanRefetchSnapshots has proved that the user snapshots can be fetched again.
func (r rewinder) rollBackToSnapshot(ctx context.Context, object drivers.Object, base cairn.SnapshotID, cause error) error {
	epoch := r.want.Replica.Epoch
	if _, canRevert := r.pool().(drivers.Reverter); !canRevert {
		return errors.Join(cause, cairn.ErrNotSupported)
	}
	for _, id := range sortSnapshotsForDeletion(snapshotsAfter(object, base)) {
		if _, ok := ParseSyncPoint(id); !ok && r.want.replicatedSnapshot(id) == nil {
			continue
		}
		if err := r.checkStandbyNotInSync(); err != nil {
			return err
		}
		// Reset the reported progress first, so that a concurrent query does not return snapshots
		// that are being deleted.
		r.resetSyncState(base)
		if err := r.unexportAndDeleteSnapshot(ctx, id); err != nil {
			return fmt.Errorf("delete snapshot %s: %w", id, err)
		}
	}
	if err := volume.Revert(ctx, r.ref(epoch), base, false); err != nil {
		return fmt.Errorf("roll back to %s: %w", base, err)
	}
	r.resetSyncState(base)
	r.cfg.Logger.Info("standby rolled back to the newest snapshot that it has in common with the active replica",
		"replica", r.id, "share", r.want.Share.ID, "snapshot", base)
	return &rolledBackError{base, cause}
}

// followRevert reverts the standby's live data to the base of the stream that follows a revert of
// the active replica. It deletes no sync point, so the standby can still take over if the stream
// never arrives. If the pool cannot do that because clients read a snapshot, the standby rolls back
// in the usual way.
func (r rewinder) followRevert(ctx context.Context, l lineage, cause error) error {
	err := r.syncPoints.revertToReceivedSnapshot(ctx, l.offer.Base)
	switch {
	case errors.Is(err, cairn.ErrInUse):
		return r.rollBackToSnapshot(ctx, l.object, l.offer.Base, cause)
	case err != nil:
		return fmt.Errorf("follow the revert to %s: %w", l.offer.Base, err)
	}
	return &rolledBackError{l.offer.Base, cause}
}

// sortSnapshotsForDeletion orders snapshots so that an interrupted deletion leaves a safe state.
// User snapshots are deleted newest first, which leaves no gaps. The newest sync point is deleted
// after all other sync points. Otherwise the standby would report an older sync point as its
// newest. If the active replica had pruned that older one, it would appear to have lost data.
func sortSnapshotsForDeletion(ids []cairn.SnapshotID) []cairn.SnapshotID {
	newest := newestSyncPoint(ids)
	last := slices.DeleteFunc(slices.Clone(ids), func(id cairn.SnapshotID) bool {
		_, point := ParseSyncPoint(id)
		return point && id != newest
	})
	slices.Reverse(last)
	return append(slices.DeleteFunc(filterSyncPoints(ids), func(id cairn.SnapshotID) bool { return id == newest }), last...)
}

// resetSyncState clears the newest sync point that the standby reports to other nodes, unless that
// sync point is base.
func (r rewinder) resetSyncState(base cairn.SnapshotID) {
	r.updateSyncState(r.id, func(s *SyncState) {
		if s.Newest != base {
			s.Newest, s.AsOf = "", time.Time{}
		}
	})
}

// deleteStandbyForReseed deletes a standby that is corrupt or shares no snapshot with the active
// replica, so that it can be copied from scratch. It fails if the standby has a diverged snapshot
// that the active replica lacks.
func (r rewinder) deleteStandbyForReseed(ctx context.Context, object drivers.Object) error {
	for _, s := range r.want.Snapshots {
		if s.Diverged && !r.view.IsSpareDivergedCopy(r.want.Replica, s.Snapshot) {
			return fmt.Errorf("has no snapshot in common with the active replica, but has diverged snapshot %s; copy what you need from it, delete that one, and Cairn copies the replica again: %w",
				s.Snapshot, cairn.ErrInUse)
		}
	}
	if _, ok := r.pool().(drivers.Snapshotter); !ok {
		return fmt.Errorf("pool %s: cannot delete snapshots: %w", r.want.Replica.Pool, cairn.ErrNotSupported)
	}
	r.resetSyncState("")
	all := readySnapshotIDs(object.Snapshots)
	for _, snap := range object.Snapshots {
		if !snap.Ready {
			all = append(all, snap.ID)
		}
	}
	for _, id := range sortSnapshotsForDeletion(all) {
		if err := r.unexportAndDeleteSnapshot(ctx, id); err != nil {
			return fmt.Errorf("delete snapshot %s: %w", id, err)
		}
	}
	if err := volume.Delete(ctx, r.ref(r.want.Replica.Epoch)); err != nil {
		return fmt.Errorf("delete: %w", err)
	}
	r.cfg.Logger.Warn("standby is corrupt, was a mirror, or has nothing in common with the active replica, and is copied again", "replica", r.id, "share", r.want.Share.ID)
	return nil
}
