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
		isCutOff := slices.Contains(node.Network.Peers, leader)
		isNeeded := !isCutOff && hasLastReplica(view, node.ID)
		if !wasTried && !isNeeded && hasShareToFailOver(view, node.ID) {
			since, wasTried = now, true
		}
		if wasTried {
			triedAt[node.ID] = since
		}
		isolated[node.ID] = isCutOff || !isNeeded && view.CountOn(node.ID, cairn.RoleActive) == 0 || wasTried && now-since < failoverTime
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

// hasLastReplica reports whether a share has lost its active replica, and no other node can take over.
func hasLastReplica(view *fsm.View, id cairn.NodeID) bool {
	for own := range view.ReplicasOn(id) {
		share := view.Share(own.Share)
		if own.Have.Presence != cairn.Present || view.Type(share.Type).Failover != cairn.FailoverAuto || !view.IsLost(view.Replica(share.Active)) {
			continue
		}
		canTakeOver := func(r *cairn.Replica) bool {
			hasData := r.State == cairn.ReplicaInSync || view.MirrorSet(share.ID).CanTakeOver(r.ID)
			return r.ID != own.ID && hasData && !view.IsLost(r) && view.ServiceFailure(r) == nil
		}
		if !slices.ContainsFunc(slices.Collect(view.ReplicasOf(share.ID)), canTakeOver) {
			return true
		}
	}
	return false
}

// neededNodes returns the blamed nodes that are down, although only they can serve a share.
func neededNodes(view *fsm.View) (needed []cairn.NodeID) {
	for node := range view.Nodes() {
		if node.Network.IsBlamed && node.State == cairn.NodeDown && hasLastReplica(view, node.ID) {
			needed = append(needed, node.ID)
		}
	}
	return needed
}
