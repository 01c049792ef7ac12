package failover

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// serverTargets returns, for each share server with shares that need a failover, the node to which
// those shares should go. That is the server's node if the server has already left with other
// shares. Otherwise it is the node that can take over the most shares, and then loses the least.
func (t *term) serverTargets(view *fsm.View, shares []strandedShare) map[cairn.ShareServerID]cairn.NodeID {
	type tally struct {
		shares int
		loss   time.Duration
	}
	tallies := make(map[cairn.ShareServerID]map[cairn.NodeID]tally)
	for i := range shares {
		s := &shares[i]
		if s.share.Server == "" {
			continue
		}
		if tallies[s.share.Server] == nil {
			tallies[s.share.Server] = make(map[cairn.NodeID]tally)
		}
		last, _ := t.lastPossibleWriteTime(view, s)
		for _, candidate := range s.standbys {
			var best *standby
			var window time.Duration
			if s.mirrors != nil {
				best = completeMirror(s.mirrors, []standby{candidate})
			} else {
				best, window, _ = chooseStandby(s.shareType, []standby{candidate}, last)
			}
			if best != nil {
				sum := tallies[s.share.Server][candidate.Node.ID]
				tallies[s.share.Server][candidate.Node.ID] = tally{sum.shares + 1, sum.loss + window}
			}
		}
	}
	targets := make(map[cairn.ShareServerID]cairn.NodeID)
	for server, nodes := range tallies {
		if current := view.ShareServer(server).Node; nodes[current].shares > 0 {
			targets[server] = current
		} else if len(nodes) > 0 {
			targets[server] = slices.MinFunc(slices.Collect(maps.Keys(nodes)), func(a, b cairn.NodeID) int {
				return cmp.Or(nodes[b].shares-nodes[a].shares, cmp.Compare(nodes[a].loss, nodes[b].loss), cmp.Compare(a, b))
			})
		}
	}
	return targets
}

// chooseStandbyOn is like chooseStandby, but prefers the standby on the node, which may be "". A
// share that cannot go there still fails over, and the leader then reunites it with its server.
func (s *strandedShare) chooseStandbyOn(node cairn.NodeID, lastWrite time.Time) (*standby, time.Duration, reason) {
	if at := slices.IndexFunc(s.standbys, func(c standby) bool { return c.Node.ID == node }); at >= 0 {
		if best, window, why := chooseStandby(s.shareType, s.standbys[at:at+1], lastWrite); best != nil {
			return best, window, why
		}
	}
	return chooseStandby(s.shareType, s.standbys, lastWrite)
}
