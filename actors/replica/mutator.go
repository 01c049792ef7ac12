package replica

import (
	"context"
	"errors"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// mutator performs the steps that modify the replica's object on its pool.
type mutator struct{ *subject }

// applyPoolStep makes the pool driver call for the step.
func (m mutator) applyPoolStep(ctx context.Context, s Step) error {
	row, epoch := m.want.Replica, m.driverEpoch()
	pool := m.pool()
	switch s.Op {
	case OpCreate:
		if err := m.checkSpaceForNewShare(ctx); err != nil {
			return err
		}
		_, err := pool.Create(ctx, m.buildCreateSpec())
		return err
	case OpDelete:
		if err := m.cancelRestore(ctx, row.ID); err != nil {
			return err
		}
		return volume.Delete(ctx, m.ref(epoch))
	case OpClone:
		_, err := m.clone(ctx, m.buildCreateSpec(), row.Want.SourceReplica, row.Want.Source)
		return m.explainCloneError(err)
	case OpAdopt:
		if d, ok := pool.(drivers.Adopter); ok {
			_, err := d.Adopt(ctx, m.buildCreateSpec(), row.Want.Adopt)
			return err
		}
	case OpRelease:
		if d, ok := pool.(drivers.Adopter); ok {
			if err := m.releaseClientLocks(ctx, pool); err != nil {
				return err
			}
			return d.Release(ctx, row.ID, epoch, row.Want.Release)
		}
	case OpResize:
		if d, ok := pool.(drivers.Resizer); ok {
			if err := m.checkSizeIsExportable(ctx); err != nil {
				return err
			}
			return d.Resize(ctx, row.ID, epoch, row.Want.Size)
		}
	case OpTune:
		if d, ok := pool.(drivers.Tuner); ok {
			return d.Tune(ctx, m.buildCreateSpec())
		}
	case OpSeal:
		if d, ok := pool.(drivers.Sealer); ok {
			return d.Seal(ctx, row.ID, epoch)
		}
	case OpUnseal:
		if d, ok := pool.(drivers.Sealer); ok {
			return d.Unseal(ctx, row.ID, epoch)
		}
	case OpCheckRevert:
		return m.explainRevertError(m.checkRevertIsPossible(ctx, pool, s.Snapshot))
	case OpRevert:
		return m.revertData(ctx, pool, s.Snapshot)
	case OpSnapshot:
		if d, ok := pool.(drivers.Snapshotter); ok {
			_, err := d.CreateSnapshot(ctx, row.ID, epoch, s.Snapshot)
			// Record the time even after an error, because the call may have created the snapshot.
			m.recordSnapshotTime(s.Snapshot)
			return err
		}
	case OpAdoptSnapshot:
		if d, ok := pool.(drivers.SnapshotAdopter); ok {
			return d.AdoptSnapshot(ctx, row.ID, epoch, s.Snapshot, s.Object)
		}
	case OpReleaseSnapshot:
		if d, ok := pool.(drivers.SnapshotAdopter); ok {
			return d.ReleaseSnapshot(ctx, row.ID, epoch, s.Snapshot, s.Object)
		}
	case OpDeleteSnapshot:
		if open := m.FindMirror(row.ID); open != nil {
			if err := open.ReleaseSnapshot(ctx, s.Snapshot); err != nil {
				return err
			}
		}
		return volume.DeleteSnapshot(ctx, m.ref(epoch), s.Snapshot)
	}
	return fmt.Errorf("the pool does not support this operation: %w", cairn.ErrNotSupported)
}

// revertData reverts the data, either for a takeover or at a user's request. After a takeover,
// clients keep their locks. After a user's revert the locks are released: the documents that
// clients have open no longer match the share, and saving them must not undo the revert.
func (m mutator) revertData(ctx context.Context, pool drivers.Pool, to cairn.SnapshotID) error {
	if err := volume.Revert(ctx, m.ref(m.driverEpoch()), m.have.revertTarget(to), m.have.MatchesRevertTarget); err != nil {
		return m.classifyRevertError(ctx, pool, to, err)
	}
	if err := m.storeEpochOnStorageObject(ctx); err != nil {
		return err
	}
	if m.view.RunningRevert(m.want.Share.ID) == nil {
		return nil
	}
	return m.releaseClientLocks(ctx, pool)
}

// releaseClientLocks removes the client locks that are stored with the data.
func (m mutator) releaseClientLocks(ctx context.Context, pool drivers.Pool) error {
	keeper, ok := m.exporter(m.want.Share.Protocol).(drivers.LockKeeper)
	object := m.have.Object
	if !ok || object == nil || object.Root == "" {
		return nil
	}
	if sealer, ok := pool.(drivers.Sealer); ok && object.Sealed {
		if err := sealer.Unseal(ctx, m.id, m.want.Replica.Epoch); err != nil {
			return err
		}
	}
	return keeper.EndLocks(ctx, object.Root)
}

// applyPoolStepQuiesced is applyPoolStep with client writes paused where necessary: while a pool
// without atomic snapshots creates one, and while a size that the exporter enforces shrinks. A
// concurrent write could otherwise be torn in the snapshot or exceed the new size. A replica
// without an exporter has no writers to pause.
func (m mutator) applyPoolStepQuiesced(ctx context.Context, s Step) error {
	own := m.exporter(m.want.Share.Protocol)
	exporter, ok := own.(drivers.Quiescer)
	shrinks := s.Op == OpResize && m.have.Object.Size > m.want.Replica.Want.Size && m.have.Info.Enforcement == drivers.EnforcedByExporter
	mayTear := s.Op == OpSnapshot && !m.have.Info.AtomicSnapshots
	_, isServed := m.have.findExport("")
	isUnmounted := m.want.Share.IsOnVolume && !isServed
	if !ok && mayTear && !isUnmounted && own != nil {
		return fmt.Errorf("clients of %s cannot be made to wait, and this pool needs time to create a snapshot: %w", m.want.Share.Protocol, cairn.ErrNotSupported)
	}
	if !shrinks && !mayTear {
		return m.applyPoolStep(ctx, s)
	}
	// A protocol that cannot pause clients disconnects them, and may fail to restore the export
	// afterwards. Invalidate the cached exports to detect that.
	if ok && !m.want.Share.Protocol.Traits().Holds {
		defer m.exportTables()[m.want.Share.Protocol].invalidate()
	}
	if capturer, captures := m.pool().(drivers.Capturer); captures && mayTear {
		return m.captureSnapshot(ctx, capturer, exporter, s)
	}
	resume, err := m.pauseWrites(ctx, exporter, s)
	if err != nil {
		return err
	}
	defer resume()
	return m.applyPoolStep(ctx, s)
}

// checkRevertIsPossible returns an error if a revert to the snapshot is certain to fail. It
// modifies nothing.
func (m mutator) checkRevertIsPossible(ctx context.Context, pool drivers.Pool, to cairn.SnapshotID) error {
	if snap := m.have.findSnapshot(to); snap == nil || !snap.Ready {
		return fmt.Errorf("snapshot is gone from the pool: %w", cairn.ErrNotFound)
	}
	if err := checkSnapshotNotTruncated(ctx, m.view, pool, m.id, to); err != nil {
		return err
	}
	sizer, copies := pool.(drivers.RevertSizer)
	if !copies || m.have.MatchesRevertTarget {
		return nil
	}
	needed, err := sizer.RevertSize(ctx, m.id, to)
	if err != nil {
		return err
	}
	if why := describeSpaceShortage(ctx, sizer, needed); why != "" {
		return fmt.Errorf("%s (%s): %w", why, m.adviseOnSpace(), cairn.ErrNoSpace)
	}
	return nil
}

// adviseOnSpace names no deleted share, because it may belong to another project.
func (s *subject) adviseOnSpace() string {
	for r := range s.view.ReplicasIn(s.want.Replica.Pool) {
		if share := s.view.Share(r.Share); share != nil && share.Bin.At != 0 {
			return "deleted volumes or shares in the recycle bin hold space there; delete them permanently, or free other space"
		}
	}
	return "delete other snapshots, or free other space there"
}

// errNotReverted tells the state machine to abort a user's revert, so that the share is exported
// again.
var errNotReverted = errors.New("the data is unchanged")

// classifyRevertError wraps failure in errNotReverted if the revert can safely be aborted. That
// requires that the pool had no space for the copy, and that the data is still what clients last
// used.
//
// Two kinds of revert wait for free space instead. A takeover cannot be aborted, because the
// replica's live data is outdated. A group revert cannot, because other members may already have
// reverted.
func (m mutator) classifyRevertError(ctx context.Context, pool drivers.Pool, to cairn.SnapshotID, failure error) error {
	want, task, snap := m.want.Replica.Want, m.view.RunningRevert(m.want.Share.ID), m.view.Snapshot(to)
	sender, canCompare := pool.(drivers.Sender)
	switch {
	case !errors.Is(failure, drivers.ErrOverBudget), !canCompare, m.view.CommandVersion() < fsm.RejectRevertVersion,
		task == nil, task.Snapshot != to, snap == nil, snap.GroupSnapshot != "",
		!m.isActiveWithCurrentEpoch(), want.Keep != (cairn.Divergence{}), want.Back != (cairn.Divergence{}):
		return failure
	}
	// Do not abort the revert if the data already equals the snapshot. An earlier revert may have
	// succeeded just before a crash, and the next reconciliation detects that.
	if changed, err := sender.Changed(ctx, m.id, to); err != nil || changed == 0 {
		return errors.Join(failure, err)
	}
	return fmt.Errorf("%w: %w", errNotReverted, failure)
}

func (s *subject) clone(ctx context.Context, spec drivers.CreateSpec, source cairn.ReplicaID, snapshot cairn.SnapshotID) (object drivers.Object, err error) {
	pool := s.pool()
	if err := checkSnapshotNotTruncated(ctx, s.view, pool, source, snapshot); err != nil {
		return object, err
	}
	if spec.Required, err = readRequiredProperties(ctx, pool, source); err != nil {
		return object, err
	}
	return volume.Clone(ctx, pool, s.ref(spec.Epoch).Layout, spec, source, snapshot)
}

// checkSpaceForNewShare rejects a new share in a pool that has filled up since the leader's last
// measurement, so that the leader places it again. An empty replica would fit, but no write to it.
func (m mutator) checkSpaceForNewShare(ctx context.Context) error {
	if m.want.Replica.Role != cairn.RoleActive || m.want.Share.Status != cairn.StatusCreating {
		return nil
	}
	info, err := m.pool().Info(ctx)
	if pool := m.view.Pool(m.want.Replica.Pool); err == nil && pool.IsFull(info.Free) {
		return fmt.Errorf("pool %s: is full: %w", pool.Name, cairn.ErrNoSpace)
	}
	return err
}

// sizeRounder is implemented by pools whose devices are larger than some volumes.
type sizeRounder interface {
	RoundSize(ctx context.Context, id cairn.ReplicaID, size int64) (int64, error)
}

// checkSizeIsExportable rejects an extension after which the volume could not be served. It runs
// first, because a device cannot shrink again.
func (m mutator) checkSizeIsExportable(ctx context.Context) error {
	row, traits := m.want.Replica, m.want.Share.Protocol.Traits()
	rounder, rounds := m.pool().(sizeRounder)
	if !rounds || !traits.ExportsWholeDevice || row.Role != cairn.RoleActive || m.view.MirrorSet(row.Share) != nil {
		return nil
	}
	rounded, err := rounder.RoundSize(ctx, row.ID, row.Want.Size)
	if err != nil || rounded == row.Want.Size {
		return err
	}
	return fmt.Errorf("the pool would round the size up, and hosts would use the rest over %s; extend the volume to %s: %w", traits.Title, cairn.FormatSize(rounded), cairn.ErrNotSupported)
}
