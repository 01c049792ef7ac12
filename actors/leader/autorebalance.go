package leader

import (
	"context"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

const (
	// maxAutomaticPromotions leaves slots for drains and handovers, which clients need more.
	maxAutomaticPromotions = maxPromotions / 2
	// plansPerWindow is how often the leader looks for displaced volumes within the budget's window.
	plansPerWindow = 5
)

// steadiness records since when each pool has been steady during this term.
type steadiness struct {
	since map[cairn.PoolID]time.Time
	// registeredAt reveals a node that has restarted before it was declared down.
	registeredAt map[cairn.NodeID]int64
}

func (s *steadiness) observe(view *fsm.View) {
	before := *s
	*s = steadiness{make(map[cairn.PoolID]time.Time), make(map[cairn.NodeID]int64)}
	for _, pool := range policy.SteadyPools(view) {
		since, wasSteady := before.since[pool.ID]
		if s.registeredAt[pool.Node] = view.Node(pool.Node).RegisteredAt; !wasSteady || s.registeredAt[pool.Node] != before.registeredAt[pool.Node] {
			since = time.Now()
		}
		s.since[pool.ID] = since
	}
}

// startAutomaticRebalance starts a rebalance if displaced volumes can even out the roles, or if
// clients wait for a former primary.
func (l *limiter) startAutomaticRebalance(ctx context.Context, view *fsm.View) {
	if l.havePoolsChanged || l.steadiness.since == nil {
		l.steadiness.observe(view)
	}
	if time.Since(l.plannedAt) < l.Timing.Rest/plansPerWindow {
		return
	}
	if l.plannedAt = time.Now(); !l.roles(view).CanStartRebalance() {
		return
	}
	if total := len(l.planAutomaticRebalance(view)); total > 0 {
		// A rejection means that an operator was faster, and propose has recorded any other error.
		_, _ = l.propose(ctx, &fsm.StartRebalance{Task: cairn.TaskID(newID()), Roles: true, Total: int64(total), IsAutomatic: true})
	}
}

func (l *limiter) planAutomaticRebalance(view *fsm.View) (plan []placement.Change) {
	if !hasDisplacedVolume(view) {
		return nil
	}
	roles := l.roles(view)
	for s := range view.Shares("") {
		if r := roles.AbandonedPrimary(s); r != nil {
			plan = append(plan, placement.Change{Share: s, Replica: r.ID, From: view.Replica(s.Active).Pool, To: r.Pool})
		}
	}
	for _, c := range placement.BalanceRolesAmong(view, func(s *cairn.Share) []*cairn.Replica { return roles.ReturnTargets(s, l.steadiness.since) }) {
		plan = append(plan, placement.Change{Share: c.Share, Replica: c.To.ID, From: c.From.Pool, To: c.To.Pool})
	}
	return plan
}

func hasDisplacedVolume(view *fsm.View) bool {
	for s := range view.Shares("") {
		if s.IsDisplaced {
			return true
		}
	}
	return false
}

// isStillHarmless reports whether the policy permits a promotion that it has permitted in the plan.
func (l *limiter) isStillHarmless(view *fsm.View, shift placement.Change) bool {
	s := view.Share(shift.Share.ID)
	if s == nil {
		return false
	}
	roles := l.roles(view)
	targets := append(roles.ReturnTargets(s, l.steadiness.since), roles.AbandonedPrimary(s))
	return slices.ContainsFunc(targets, func(r *cairn.Replica) bool { return r != nil && r.ID == shift.Replica })
}

func (l *limiter) roles(view *fsm.View) policy.Roles {
	return policy.Roles{View: view, Now: time.Now(), Window: l.Timing.Rest}
}
