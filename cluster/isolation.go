package cluster

import (
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// isolation holds the blamed nodes whose heartbeats the leader ignores. Their leases expire and
// they are marked down, so failover, placement and rebuilding treat them like dead nodes.
type isolation struct {
	mu       sync.Mutex
	isolated map[cairn.NodeID]bool
	// triedAt is when each blamed node was isolated so that its shares fail over.
	triedAt map[cairn.NodeID]time.Duration
}

func (t *term) updateIsolation() {
	n := t.node
	t.isolation.update(n.View(), n.identity.Node, n.config.Clock(), 5*n.config.Timing.Lease.TTL)
}

func (i *isolation) contains(id cairn.NodeID) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.isolated[id]
}

// update chooses the isolated nodes. A node that reaches the leader can still serve the shares that
// cannot leave it, for example because of max_rpo. While it has any, it is isolated only once, for
// the time that failovers take.
func (i *isolation) update(view *fsm.View, leader cairn.NodeID, now, failoverTime time.Duration) {
	i.mu.Lock()
	defer i.mu.Unlock()
	isolated, triedAt := make(map[cairn.NodeID]bool), make(map[cairn.NodeID]time.Duration)
	for node := range view.Nodes() {
		if !node.Network.IsBlamed || node.ID == leader {
			continue
		}
		since, wasTried := i.triedAt[node.ID]
		if !wasTried && !slices.Contains(node.Network.Peers, leader) && isLastStandbyOfMissingPool(view, node.ID) {
			continue
		}
		if !wasTried && hasShareToFailOver(view, node.ID) {
			since, wasTried = now, true
		}
		if wasTried {
			triedAt[node.ID] = since
		}
		isolated[node.ID] = slices.Contains(node.Network.Peers, leader) || view.CountOn(node.ID, cairn.RoleActive) == 0 || wasTried && now-since < failoverTime
	}
	i.isolated, i.triedAt = isolated, triedAt
}

// hasShareToFailOver reports whether the node serves a share with automatic failover and a standby
// that is in sync on a fit node.
func hasShareToFailOver(view *fsm.View, id cairn.NodeID) bool {
	for active := range view.ReplicasOn(id) {
		if active.Role != cairn.RoleActive || view.Type(view.Share(active.Share).Type).Failover != cairn.FailoverAuto {
			continue
		}
		for r := range view.ReplicasOf(active.Share) {
			if node := view.Node(r.Node); r.State == cairn.ReplicaInSync && node.State == cairn.NodeUp && !node.Network.IsBlamed {
				return true
			}
		}
	}
	return false
}

// isLastStandbyOfMissingPool reports whether a share will fail over to the node unless its missing pool
// reappears. On a node that is marked down, the standby would fall out of sync, and never catch up.
func isLastStandbyOfMissingPool(view *fsm.View, id cairn.NodeID) bool {
	for standby := range view.ReplicasOn(id) {
		share := view.Share(standby.Share)
		if standby.State != cairn.ReplicaInSync || view.Type(share.Type).Failover != cairn.FailoverAuto || view.Pool(view.Replica(share.Active).Pool).Fault.Code != cairn.FaultPool {
			continue
		}
		if !slices.ContainsFunc(slices.Collect(view.ReplicasOf(share.ID)), func(r *cairn.Replica) bool { return r.ID != standby.ID && r.State == cairn.ReplicaInSync }) {
			return true
		}
	}
	return false
}
