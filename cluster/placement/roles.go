package placement

import (
	"cmp"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// RoleChange is a planned promotion that evens out the number of active replicas per node. To
// replaces From as the active replica. No data is copied.
type RoleChange struct {
	Share    *cairn.Share
	From, To *cairn.Replica
}

// route lists the possible promotions that would move a share's active role from one given node to
// another.
type route struct {
	from, to cairn.NodeID
	changes  []RoleChange
	// fromActive and toActive point to the shared counters of the two nodes' active replicas. With
	// a map lookup instead, BenchmarkBalanceRoles takes over 90 s instead of 1.2 s.
	fromActive, toActive *int
}

// BalanceRoles returns a sequence of standby promotions that evens out the number of active
// replicas per node. A promotion is planned only if its target node has at least two fewer active
// replicas than its source node. This restores a node's load after it was drained or down. Each
// share changes at most once.
func BalanceRoles(v *fsm.View) []RoleChange {
	return BalanceRolesAmong(v, func(share *cairn.Share) (fit []*cairn.Replica) {
		for _, c := range policy.Candidates(v, share) {
			if c.IsFit() {
				fit = append(fit, c.Row)
			}
		}
		return fit
	})
}

// BalanceRolesAmong is like BalanceRoles, but promotes only the standbys that targets returns. All
// shares count towards the load of their nodes.
func BalanceRolesAmong(v *fsm.View, targets func(*cairn.Share) []*cairn.Replica) []RoleChange {
	return selectBalancingPromotions(collectPossiblePromotions(v, targets))
}

func selectBalancingPromotions(activeCounts map[cairn.NodeID]int, routes []route) (changes []RoleChange) {
	counts := make(map[cairn.NodeID]*int)
	count := func(node cairn.NodeID) *int {
		if counts[node] == nil {
			counts[node] = new(activeCounts[node])
		}
		return counts[node]
	}
	for i, r := range routes {
		routes[i].fromActive, routes[i].toActive = count(r.from), count(r.to)
	}
	done := make(map[cairn.ShareID]bool)
	for {
		var next *route
		steepest := 1
		for i := range routes {
			r := &routes[i]
			if slope := *r.fromActive - *r.toActive; slope > steepest && r.hasPromotionLeft(done) {
				next, steepest = r, slope
			}
		}
		if next == nil {
			return changes
		}
		changes = append(changes, next.changes[0])
		done[next.changes[0].Share.ID] = true
		*next.fromActive--
		*next.toActive++
	}
}

// hasPromotionLeft reports whether the route has a promotion left. It first drops leading
// promotions whose shares are in the done set.
func (r *route) hasPromotionLeft(done map[cairn.ShareID]bool) bool {
	for len(r.changes) > 0 && done[r.changes[0].Share.ID] {
		r.changes = r.changes[1:]
	}
	return len(r.changes) > 0
}

// collectPossiblePromotions counts each node's active replicas after the running promotions, and finds
// the targets that could take over now. It skips draining nodes, which the drain logic handles.
func collectPossiblePromotions(v *fsm.View, targets func(*cairn.Share) []*cairn.Replica) (activeCounts map[cairn.NodeID]int, routes []route) {
	activeCounts = make(map[cairn.NodeID]int)
	at := make(map[[2]cairn.NodeID]int)
	for share := range v.Shares("") {
		active := v.Replica(share.Active)
		if share.Deleted() || active == nil {
			continue
		}
		if task := v.RunningPromotion(share.ID); task != nil {
			activeCounts[cmp.Or(v.Replica(task.Replica), active).Node]++
			continue
		}
		activeCounts[active.Node]++
		standbys := targets(share)
		if len(standbys) == 0 || !canMoveReplica(v, share, active) || v.Node(active.Node).Draining {
			continue
		}
		for _, r := range standbys {
			if !canMoveReplica(v, share, r) {
				continue
			}
			key := [2]cairn.NodeID{active.Node, r.Node}
			if _, known := at[key]; !known {
				at[key] = len(routes)
				routes = append(routes, route{from: active.Node, to: r.Node})
			}
			routes[at[key]].changes = append(routes[at[key]].changes, RoleChange{share, active, r})
		}
	}
	slices.SortFunc(routes, func(a, b route) int { return cmp.Or(cmp.Compare(a.from, b.from), cmp.Compare(a.to, b.to)) })
	return activeCounts, routes
}
