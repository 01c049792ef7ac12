package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// errNotReverted makes the state machine end a user's revert, so that the share is served again.
var errNotReverted = errors.New("the data is unchanged")

// classifyRevert marks the error of a revert that may be abandoned: the pool has rejected the copy,
// and the data is what clients used last. A replica that is taking over has older data, and the other
// members of a group may be reverted already; those reverts wait for free space.
func (p *pass) classifyRevert(ctx context.Context, pool drivers.Pool, to cairn.SnapshotID, failure error) error {
	want, task, snap := p.want.Replica.Want, p.view.Task(p.want.Share.ID), p.view.Snapshot(to)
	sender, canCompare := pool.(drivers.Sender)
	switch {
	case !errors.Is(failure, drivers.ErrOverBudget), !canCompare, p.view.CommandVersion() < fsm.RejectRevertVersion,
		!task.Running(), task.Kind != cairn.TaskRevert, task.Snapshot != to, snap == nil, snap.GroupSnapshot != "",
		!p.leads(), want.Keep != (cairn.Keep{}), want.Back != (cairn.Keep{}):
		return failure
	}
	// An attempt before a crash may have reverted the data. The next pass notices that.
	if changed, err := sender.Changed(ctx, p.id, to); err != nil || changed == 0 {
		return errors.Join(failure, err)
	}
	return fmt.Errorf("%w: %w", errNotReverted, failure)
}

// pruneIfFull deletes obsolete sync points after a copy has failed for lack of space. They are
// otherwise pruned after the next copy, which they may be keeping from ever fitting.
func (p *pass) pruneIfFull(ctx context.Context, failure error, object drivers.Object, keep []cairn.SnapshotID) error {
	if !errors.Is(failure, cairn.ErrNoSpace) || !object.Ready {
		return failure
	}
	keep = append(slices.Clone(keep), newestSyncPoint(inOrder(object.Snapshots)))
	if err := p.prune(ctx, object, keep); err != nil {
		return fmt.Errorf("%w; %v", failure, err)
	}
	return failure
}
