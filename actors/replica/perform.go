package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// mutator takes the steps that change the replica's object on its pool.
type mutator struct{ *subject }

// change calls the pool.
func (m mutator) change(ctx context.Context, s Step) error {
	row, epoch := m.want.Replica, m.epoch()
	pool := m.pool()
	switch s.Op {
	case OpCreate:
		_, err := pool.Create(ctx, m.createSpec())
		return err
	case OpDelete:
		if err := m.stopWriter(ctx, row.ID); err != nil {
			return err
		}
		return pool.Delete(ctx, row.ID, epoch)
	case OpClone:
		if d, ok := pool.(drivers.Cloner); ok {
			_, err := d.Clone(ctx, m.createSpec(), row.Want.SourceReplica, row.Want.Source)
			return err
		}
	case OpAdopt:
		if d, ok := pool.(drivers.Adopter); ok {
			_, err := d.Adopt(ctx, m.createSpec(), row.Want.Adopt)
			return err
		}
	case OpRelease:
		if d, ok := pool.(drivers.Adopter); ok {
			if err := m.endLocks(ctx, pool); err != nil {
				return err
			}
			return d.Release(ctx, row.ID, epoch, row.Want.Release)
		}
	case OpResize:
		if d, ok := pool.(drivers.Resizer); ok {
			return d.Resize(ctx, row.ID, epoch, row.Want.Size)
		}
	case OpTune:
		if d, ok := pool.(drivers.Tuner); ok {
			return d.Tune(ctx, m.createSpec())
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
		return m.checkRevert(ctx, pool, s.Snapshot)
	case OpRevert:
		if d, ok := pool.(drivers.Reverter); ok {
			return m.revert(ctx, pool, d, s.Snapshot)
		}
	case OpSnapshot:
		if d, ok := pool.(drivers.Snapshotter); ok {
			_, err := d.CreateSnapshot(ctx, row.ID, epoch, s.Snapshot)
			m.noteCut(s.Snapshot) // also after an error: the call may have done its work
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
		if d, ok := pool.(drivers.Snapshotter); ok {
			return d.DeleteSnapshot(ctx, row.ID, epoch, s.Snapshot)
		}
	}
	return fmt.Errorf("the pool cannot do this: %w", cairn.ErrNotSupported)
}

// revert takes the data back to where a new active replica begins, or to where a user wants it. In the first case clients go on with what
// they have locked. In the second the documents that they have open are not those in the share any more, and saving them must not undo
// the revert.
func (m mutator) revert(ctx context.Context, pool drivers.Pool, reverter drivers.Reverter, to cairn.SnapshotID) error {
	if !m.have.AtRevert { // else certainly nothing differs
		if err := reverter.Revert(ctx, m.id, m.epoch(), m.have.head(to)); err != nil {
			return m.classifyRevert(ctx, pool, to, err)
		}
	}
	if err := m.record(ctx); err != nil {
		return err
	}
	if task := m.view.Task(m.want.Share.ID); !task.Running() || task.Kind != cairn.TaskRevert {
		return nil
	}
	return m.endLocks(ctx, pool)
}

// endLocks removes the locks of clients from the data.
func (m mutator) endLocks(ctx context.Context, pool drivers.Pool) error {
	keeper, ok := m.cfg.Exporters[m.want.Share.Protocol].(drivers.LockKeeper)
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

// quiesced holds writers while a pool without atomic snapshots cuts one, and while a size that the exporter enforces gets
// smaller: what was written meanwhile would be half in the snapshot, or beyond the size. Without an exporter nobody writes.
func (m mutator) quiesced(ctx context.Context, s Step) error {
	exporter, ok := m.cfg.Exporters[m.want.Share.Protocol].(drivers.Quiescer)
	shrinks := s.Op == OpResize && m.have.Object.Size > m.want.Replica.Want.Size && m.have.Info.Enforcement == drivers.EnforcedByExporter
	tears := s.Op == OpSnapshot && !m.have.Info.AtomicSnapshots
	if !ok && tears && m.served[m.want.Share.Protocol] != nil {
		return fmt.Errorf("clients of %s cannot be made to wait, and this pool needs time to create a snapshot: %w", m.want.Share.Protocol, cairn.ErrNotSupported)
	}
	if !ok || !shrinks && !tears {
		return m.change(ctx, s)
	}
	asked := time.Now()
	if !m.want.Share.Protocol.Traits().Holds { // its clients are sent away instead, and it may not let them in again
		defer m.served[m.want.Share.Protocol].doubt()
	}
	resume, err := exporter.Quiesce(ctx, drivers.ExportID{Replica: m.id})
	if err != nil {
		return fmt.Errorf("hold writers: %w", err)
	}
	defer resume()
	if err := m.change(ctx, s); err != nil {
		return err
	}
	resume()
	m.cfg.Logger.Info("writers were held", "replica", m.id, "share", m.want.Share.ID, "for", s.String(), "frozen", time.Since(asked))
	return nil
}

// checkRevert returns an error if a revert to the snapshot is bound to fail. It changes nothing.
func (m mutator) checkRevert(ctx context.Context, pool drivers.Pool, to cairn.SnapshotID) error {
	if snap := m.have.snapshot(to); snap == nil || !snap.Ready {
		return fmt.Errorf("snapshot is gone from the pool: %w", cairn.ErrNotFound)
	}
	sizer, copies := pool.(drivers.RevertSizer)
	if !copies || m.have.AtRevert {
		return nil
	}
	needed, err := sizer.RevertSize(ctx, m.id, to)
	if err != nil {
		return err
	}
	if why := obstacle(ctx, sizer, needed); why != "" {
		return fmt.Errorf("%s: %w", why, cairn.ErrNoSpace)
	}
	return nil
}

// errNotReverted makes the state machine end a user's revert, so that the share is served again.
var errNotReverted = errors.New("the data is unchanged")

// classifyRevert marks the error of a revert that may be abandoned: the pool has rejected the copy,
// and the data is what clients used last. A replica that is taking over has older data, and the other
// members of a group may be reverted already; those reverts wait for free space.
func (m mutator) classifyRevert(ctx context.Context, pool drivers.Pool, to cairn.SnapshotID, failure error) error {
	want, task, snap := m.want.Replica.Want, m.view.Task(m.want.Share.ID), m.view.Snapshot(to)
	sender, canCompare := pool.(drivers.Sender)
	switch {
	case !errors.Is(failure, drivers.ErrOverBudget), !canCompare, m.view.CommandVersion() < fsm.RejectRevertVersion,
		!task.Running(), task.Kind != cairn.TaskRevert, task.Snapshot != to, snap == nil, snap.GroupSnapshot != "",
		!m.leads(), want.Keep != (cairn.Keep{}), want.Back != (cairn.Keep{}):
		return failure
	}
	// An attempt before a crash may have reverted the data. The next pass notices that.
	if changed, err := sender.Changed(ctx, m.id, to); err != nil || changed == 0 {
		return errors.Join(failure, err)
	}
	return fmt.Errorf("%w: %w", errNotReverted, failure)
}
