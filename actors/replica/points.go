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
)

// errNewer ends a stream that would replace data which the active replica lacks.
var errNewer = errors.New("has data that the active replica lacks")

// points maintains the sync points of a replica, and preserves data that is in none of them.
type points struct{ *subject }

// prune removes the sync points that are not being read, and that no replica needs as a common base.
func (p points) prune(ctx context.Context, object drivers.Object, keep []cairn.SnapshotID) error {
	snapshotter, ok := p.pool().(drivers.Snapshotter)
	if !ok {
		return nil
	}
	served, err := p.exports(ctx)
	if err != nil {
		return err
	}
	for _, s := range object.Snapshots {
		read := slices.ContainsFunc(served, func(spec drivers.ExportSpec) bool { return spec.ID.Snapshot == s.ID })
		if _, ok := ParseSyncPoint(s.ID); !ok || read || slices.Contains(keep, s.ID) || p.isHeld(p.id, s.ID) {
			continue
		}
		if err := snapshotter.DeleteSnapshot(ctx, p.id, p.want.Replica.Epoch, s.ID); err != nil && !errors.Is(err, cairn.ErrInUse) {
			return fmt.Errorf("delete sync point %s: %w", s.ID, err)
		}
	}
	return nil
}

// pruneIfFull deletes obsolete sync points after a copy has failed for lack of space. They are
// otherwise pruned after the next copy, which they may be keeping from ever fitting.
func (p points) pruneIfFull(ctx context.Context, failure error, object drivers.Object, keep []cairn.SnapshotID) error {
	if !errors.Is(failure, cairn.ErrNoSpace) || !object.Ready {
		return failure
	}
	keep = append(slices.Clone(keep), newestSyncPoint(inOrder(object.Snapshots)))
	if err := p.prune(ctx, object, keep); err != nil {
		return fmt.Errorf("%w; %v", failure, err)
	}
	return failure
}

// differs reports whether the replica's data may be another than that of a snapshot of it; "" is none.
func (p points) differs(ctx context.Context, snap cairn.SnapshotID) (bool, error) {
	sender, tells := p.pool().(drivers.Sender)
	if !tells || snap == "" {
		return true, nil
	}
	changed, err := sender.Changed(ctx, p.id, snap)
	return changed > 0, err
}

// catchUp makes the standby's own data equal to what it has received last.
func (p points) catchUp(ctx context.Context, newest cairn.SnapshotID) error {
	row := p.want.Replica
	pool := p.pool()
	receiver, receives := pool.(drivers.Receiver)
	reverter, reverts := pool.(drivers.Reverter)
	if !receives || !reverts {
		return fmt.Errorf("pool %s: cannot revert: %w", row.Pool, cairn.ErrNotSupported)
	}
	if err := p.abandon(ctx, receiver); err != nil {
		return err
	}
	if differs, err := p.differs(ctx, newest); err != nil || !differs {
		return err
	}
	return reverter.Revert(ctx, p.id, row.Epoch, newest)
}

// keep has the state machine wish for it; the next plan is by that.
func (p points) keep(ctx context.Context, what cairn.Keep) error {
	err := p.propose(ctx, &fsm.PutAside{Node: p.cfg.Node, Replica: p.id, Epoch: p.want.Replica.Epoch, Keep: what})
	if err != nil {
		return fmt.Errorf("keep what the active replica lacks: %w", err)
	}
	return fmt.Errorf("%w: %w", errNewer, cairn.ErrStale)
}

// keepStrayed keeps what is in no snapshot of a standby that is not sealed: then its disk is as it was when the replica was active, before it
// was sealed or what it had written was put aside. The newer disk may have been the only one that had this in a sync point.
func (p points) keepStrayed(ctx context.Context) error {
	row := p.want.Replica
	if row.Role != cairn.RoleStandby || row.Want.Keep != (cairn.Keep{}) {
		return nil
	}
	newest := p.have.newestPoint()
	if differs, err := p.differs(ctx, newest); err != nil || !differs {
		return err
	}
	return p.keep(ctx, cairn.Keep{Snapshot: p.strayID(newest)})
}

// strayID names the snapshot that keeps what is in none of a replica's own. Another image may have other data after the same sync point. The generation
// rises with each wish.
func (p points) strayID(newest cairn.SnapshotID) cairn.SnapshotID {
	return keepID(p.id, cairn.SnapshotID(fmt.Sprintf("%s+%d", newest, p.want.Replica.Generation)))
}

// keepID names the snapshot that keeps the data of a replica as of a sync point. It is always the same one, so the replica's row tells
// whether that has been done, also when a user has deleted the snapshot since.
func keepID(id cairn.ReplicaID, point cairn.SnapshotID) cairn.SnapshotID {
	return cairn.SnapshotID(uuid.NewSHA1(uuid.NameSpaceOID, []byte(string(id)+"@"+string(point))).String())
}
