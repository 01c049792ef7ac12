package placement

import (
	"cmp"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Turn is a change of roles that evens out how many shares the nodes serve: To becomes active in the place of From. It copies nothing.
type Turn struct {
	Share    *cairn.Share
	From, To *cairn.Replica
}

// route is all that one node could take over from another one.
type route struct {
	from, to cairn.NodeID
	turns    []Turn
	// How many shares the two serve. Looking that up for each route and turn makes BenchmarkTurns take over 90 s, not 1.2.
	fromServes, toServes *int
}

// Roles says which standbys are to take over, one after the other, so that no node serves two shares more than one that could take them over. So a node
// gets back its part after it was drained or down. Each share changes once at most.
func Roles(v *fsm.View) []Turn {
	return evenOut(routesOf(v))
}

func evenOut(serves map[cairn.NodeID]int, routes []route) (turns []Turn) {
	counts := make(map[cairn.NodeID]*int)
	count := func(node cairn.NodeID) *int {
		if counts[node] == nil {
			counts[node] = new(serves[node])
		}
		return counts[node]
	}
	for i, r := range routes {
		routes[i].fromServes, routes[i].toServes = count(r.from), count(r.to)
	}
	done := make(map[cairn.ShareID]bool)
	for {
		var next *route
		steepest := 1
		for i := range routes {
			r := &routes[i]
			if slope := *r.fromServes - *r.toServes; slope > steepest && r.open(done) {
				next, steepest = r, slope
			}
		}
		if next == nil {
			return turns
		}
		turns = append(turns, next.turns[0])
		done[next.turns[0].Share.ID] = true
		*next.fromServes--
		*next.toServes++
	}
}

// open drops the first turns whose shares have changed already, and reports whether one is left.
func (r *route) open(done map[cairn.ShareID]bool) bool {
	for len(r.turns) > 0 && done[r.turns[0].Share.ID] {
		r.turns = r.turns[1:]
	}
	return len(r.turns) > 0
}

// routesOf counts what each node serves, and finds the standbys that could take over now. What leaves a draining node is decided elsewhere.
func routesOf(v *fsm.View) (serves map[cairn.NodeID]int, routes []route) {
	serves = make(map[cairn.NodeID]int)
	at := make(map[[2]cairn.NodeID]int)
	for share := range v.Shares("") {
		active := v.Replica(share.Active)
		if share.Deleted() || active == nil {
			continue
		}
		serves[active.Node]++
		if !movable(v, share, active) || v.Node(active.Node).Draining {
			continue
		}
		for r := range v.ReplicasOf(share.ID) {
			if r.ID == active.ID || r.State != cairn.ReplicaInSync || !movable(v, share, r) || v.Node(r.Node).Draining {
				continue
			}
			key := [2]cairn.NodeID{active.Node, r.Node}
			if _, known := at[key]; !known {
				at[key] = len(routes)
				routes = append(routes, route{from: active.Node, to: r.Node})
			}
			routes[at[key]].turns = append(routes[at[key]].turns, Turn{share, active, r})
		}
	}
	slices.SortFunc(routes, func(a, b route) int { return cmp.Or(cmp.Compare(a.from, b.from), cmp.Compare(a.to, b.to)) })
	return serves, routes
}
