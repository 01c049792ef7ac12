package leader

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/handover"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
)

// rebalancePlan is this leader's plan for the running rebalance. Each shift in it is one move or
// promotion.
type rebalancePlan struct {
	task cairn.TaskID
	// Number of moves and promotions that the rebalance had handled when the plan was computed.
	first  int64
	shifts []placement.Change
}

// advanceRebalance starts the next moves or promotions of the running rebalance, up to the
// concurrency limits. It finishes the rebalance when none remain.
func (l *limiter) advanceRebalance(ctx context.Context, view *fsm.View) {
	for r := view.Rebalance(); r != nil; r = view.Rebalance() {
		command := l.nextRebalanceCommand(ctx, view, r)
		if command == nil {
			return
		}
		rejected, err := l.propose(ctx, command)
		if c, ok := command.(*fsm.AdvanceRebalance); ok && rejected != nil && !errors.Is(rejected, cairn.ErrStale) {
			c.Skip = rejected.Error()
			rejected, err = l.propose(ctx, c)
		}
		if err != nil || rejected != nil {
			// The proposal failed, so stop. The next round learns the current state from a
			// linearizable read.
			return
		}
		view = l.Viewer.View()
		l.countMovesAndPromotions(view)
	}
}

// nextRebalanceCommand returns the command that advances or finishes a rebalance, or nil if the
// rebalance has to wait.
func (l *limiter) nextRebalanceCommand(ctx context.Context, view *fsm.View, r *fsm.Rebalance) fsm.Command {
	finish, isIdle := &fsm.FinishRebalance{Task: r.Task.ID}, len(r.Parts) == 0
	if r.Failed != nil {
		return finish
	}
	if l.plan.task != r.Task.ID {
		if !isIdle {
			// Wait for running moves before planning, or a moving share would be counted in two
			// pools.
			return nil
		}
		l.plan = rebalancePlan{r.Task.ID, r.Handled, l.planRebalance(view, r)}
	}
	next, limit := r.Handled-l.plan.first, maxPromotions
	if r.IsAutomatic {
		limit = maxAutomaticPromotions
	}
	switch isLast := r.Handled >= r.Total || next >= int64(len(l.plan.shifts)); {
	case isLast && isIdle:
		return finish
	case isLast, r.Roles && l.promotions >= limit, !r.Roles && (!isIdle || l.moves >= maxMoves):
		return nil
	}
	shift := l.plan.shifts[next]
	if r.IsAutomatic && !l.isStillHarmless(view, shift) {
		l.plan = rebalancePlan{} // The next round plans again.
		return nil
	}
	c := &fsm.AdvanceRebalance{Task: r.Task.ID, Handled: r.Handled, Share: shift.Share.ID, Replica: shift.Replica, Part: cairn.TaskID(newID())}
	if r.Roles {
		c.Skip = l.queryObstacle(ctx, view, shift)
		return c
	}
	c.To = fsm.Placement{ID: cairn.ReplicaID(newID()), Pool: shift.To}
	// The plan may be hours old, so check that the target pool still fits.
	if s, from := view.Share(c.Share), view.Replica(c.Replica); from != nil {
		target := slices.DeleteFunc(placement.Candidates(view, l.freeBytes), func(c placement.Candidate) bool { return c.Pool.ID != shift.To })
		if _, err := placement.Place(placement.MoveRequest(view, s, from).WithNodeOf(from), target); err != nil {
			c.Skip = fmt.Sprintf("%s: %v", s.Ref(), err)
		}
	}
	return c
}

func (l *limiter) planRebalance(view *fsm.View, r *fsm.Rebalance) []placement.Change {
	if r.IsAutomatic {
		return l.planAutomaticRebalance(view)
	}
	return placement.Rebalance(view, l.freeBytes, r.Roles)
}

// queryObstacle returns why the target of a promotion cannot take over, or "".
func (l *limiter) queryObstacle(ctx context.Context, view *fsm.View, shift placement.Change) string {
	for _, s := range handover.Standbys(view, shift.Share) {
		if s.Row.ID != shift.Replica {
			continue
		}
		if needsQuery(view, s) {
			l.failover.QueryObstacles(ctx, []*handover.Standby{&s})
		}
		if s.Obstacle != "" {
			return fmt.Sprintf("%s: %s", shift.Share.Ref(), s.DescribeState(""))
		}
	}
	return ""
}
