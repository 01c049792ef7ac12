package cluster

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// attemptsPerSuccessor is how often a witness tries one storage node before it tries the next.
const attemptsPerSuccessor = 3

// handOverAsWitness is a witness's whole term. It grants no lease and marks no node as down. Its
// barrier entry is committed, so at least one storage node already has the whole log.
func (n *Node) handOverAsWitness(ctx context.Context) {
	pause := n.config.Timing.Raft.Heartbeat
	for attempt, start := 0, time.Now(); ctx.Err() == nil; {
		successors := n.respondingStorageVoters()
		if len(successors) > 0 && (time.Since(start) >= pause || !n.hasMoreNeededVoter(successors[0])) {
			to := successors[attempt/attemptsPerSuccessor%len(successors)]
			n.config.Logger.Info("leader: this witness hands the leadership over", "successor", n.nodeName(to))
			// The transfer ends the term, which cancels ctx.
			if err := n.transferLeadership(n.life.ctx, to); err != nil && n.engine.Leading() {
				n.config.Logger.Warn("leader: cannot transfer the leadership, and no node has a lease meanwhile", "error", err)
			}
			attempt++
		}
		select {
		case <-time.After(pause / 10):
		case <-ctx.Done():
		}
	}
}

// respondingStorageVoters returns the storage nodes to which this leader can transfer the
// leadership, the best first.
func (n *Node) respondingStorageVoters() []cairn.NodeID {
	view := n.View()
	ids := slices.DeleteFunc(n.voterIDs(), func(id cairn.NodeID) bool {
		return id == n.identity.Node || view.Node(id) == nil || view.IsWitness(id) || !n.engine.HasAcknowledged(raftID(id), n.config.Timing.Lease.TTL/2)
	})
	sole := make(map[cairn.NodeID]int)
	for _, id := range ids {
		sole[id] = countSoleReplicas(view, id)
	}
	unfitness := func(id cairn.NodeID) int {
		if node := view.Node(id); node.IsStopping || node.Network.IsBlamed {
			return 1
		}
		return 0
	}
	slices.SortFunc(ids, func(a, b cairn.NodeID) int {
		return cmp.Or(unfitness(a)-unfitness(b), sole[b]-sole[a], cmp.Compare(a, b))
	})
	return ids
}

// hasMoreNeededVoter reports whether more shares depend on another voter than on the given one. That
// voter may be about to respond.
func (n *Node) hasMoreNeededVoter(id cairn.NodeID) bool {
	view := n.View()
	own := countSoleReplicas(view, id)
	return slices.ContainsFunc(n.voterIDs(), func(other cairn.NodeID) bool { return countSoleReplicas(view, other) > own })
}

// countSoleReplicas returns the number of shares that need a lease, and that no other node can serve.
func countSoleReplicas(view *fsm.View, id cairn.NodeID) (count int) {
	for own := range view.ReplicasOn(id) {
		share := view.Share(own.Share)
		if view.Type(share.Type).Failover != cairn.FailoverAuto {
			continue
		}
		able := slices.DeleteFunc(slices.Collect(view.ReplicasOf(share.ID)), func(r *cairn.Replica) bool {
			return r.ID != share.Active && r.State != cairn.ReplicaInSync && !view.MirrorSet(share.ID).CanTakeOver(r.ID)
		})
		if len(able) == 1 && able[0].ID == own.ID {
			count++
		}
	}
	return count
}

// relayLeadershipIfStranded passes the leadership through the witness to a node that only the witness
// reaches, if more shares depend on that node than on this one. Only one side of a broken link gets
// leases, and it must not be the side with the stale replicas. It reports whether it has done so.
func (j *networkJudge) relayLeadershipIfStranded(ctx context.Context, fitter []cairn.NodeID) bool {
	n, view := j.node, j.node.View()
	if len(fitter) != 1 || !view.IsWitness(fitter[0]) {
		clear(j.stranded)
		return false
	}
	own, ttl := countSoleReplicas(view, n.identity.Node), n.config.Timing.Lease.TTL
	for _, id := range n.voterIDs() {
		_, isAlive := j.alive[id]
		row := view.Node(id)
		isStranded := isAlive && row != nil && row.State == cairn.NodeDown && countSoleReplicas(view, id) > own
		if !j.stranded.hasLasted(id, isStranded, n.config.Clock(), ttl) || !j.mayStepDown() {
			continue
		}
		n.stepdowns.record(n.config.Clock(), j.stepdownUnit())
		n.config.Logger.Warn("leader: steps down; repair the link to its successor", "why", "only the witness reaches a node that has the newest data", "successor", row.Name)
		if err := n.transferLeadership(n.life.ctx, fitter[0]); err != nil && ctx.Err() == nil {
			n.config.Logger.Warn("leader: cannot transfer the leadership", "error", err)
		}
		clear(j.stranded)
		return true
	}
	return false
}
