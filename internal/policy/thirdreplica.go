package policy

import (
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// NodesForNewReplicas returns the nodes that are meant to get replicas of the type. It includes those
// that are down or full, because that ends.
func NodesForNewReplicas(view *fsm.View, t *cairn.ShareType, protocol cairn.Protocol) map[cairn.NodeID]bool {
	nodes := make(map[cairn.NodeID]bool)
	for pool := range view.Pools() {
		if fsm.CanServe(pool, t, protocol) && !pool.Frozen && !view.Node(pool.Node).IsRetiring {
			nodes[pool.Node] = true
		}
	}
	return nodes
}

// RetiringThirdReplica returns the replica that a pair loses with a retiring node, or nil. Its type
// specifies two replicas, two others remain, and no node is meant to take it.
func RetiringThirdReplica(view *fsm.View, s *cairn.Share) *cairn.Replica {
	set := view.MirrorSet(s.ID)
	if set == nil || s.Deleted() || view.CommandVersion() < fsm.YieldingTypesVersion {
		return nil
	}
	t := view.Type(s.Type)
	if t.DefaultReplicas() != 2 || max(set.MinCopies, set.TargetCopies) != 1 {
		return nil
	}
	var leaving *cairn.Replica
	var staying []cairn.NodeID
	for r := range view.ReplicasOf(s.ID) {
		switch {
		case r.Want.Presence != cairn.Present || r.IsAsync:
		case view.Node(r.Node).IsRetiring:
			leaving = r
		case !slices.Contains(staying, r.Node):
			staying = append(staying, r.Node)
		}
	}
	if leaving == nil || len(staying) < 2 || view.Move(s.ID).Running() {
		return nil
	}
	for node := range NodesForNewReplicas(view, t, s.Protocol) {
		if !slices.Contains(staying, node) {
			return nil
		}
	}
	return leaving
}

// ThirdReplicaDelay returns why the result of RetiringThirdReplica cannot be removed yet.
func ThirdReplicaDelay(view *fsm.View, third *cairn.Replica) Delay {
	var working []cairn.NodeID
	for r := range view.ReplicasOf(third.Share) {
		if !r.IsAsync && r.Want.Presence == cairn.Present && r.State != cairn.ReplicaOutOfSync && !view.IsLost(r) && !view.Node(r.Node).IsRetiring {
			working = append(working, r.Node)
		}
	}
	switch slices.Sort(working); {
	case third.Role == cairn.RoleActive:
		return Delay{"it is the active replica", "another replica has to take over first"}
	case len(slices.Compact(working)) < 2:
		return Delay{"too few replicas are in sync", "it is removed when two other replicas are in sync"}
	}
	return TaskDelay(view, view.Share(third.Share), false)
}
