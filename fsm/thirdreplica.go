package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// NodesForNewReplicas returns the nodes that are meant to get replicas of the type. It includes those
// that are down or full, because that ends.
func (v *View) NodesForNewReplicas(t *cairn.ShareType, protocol cairn.Protocol) map[cairn.NodeID]bool {
	nodes := make(map[cairn.NodeID]bool)
	for pool := range v.Pools() {
		if CanServe(pool, t, protocol) && !pool.Frozen && !v.Node(pool.Node).IsRetiring {
			nodes[pool.Node] = true
		}
	}
	return nodes
}

// RetiringThirdReplica returns the replica that a pair loses with a retiring node, or nil. Its type
// specifies two replicas, two others remain, and no node is meant to take it.
func (v *View) RetiringThirdReplica(s *cairn.Share) *cairn.Replica {
	set := v.MirrorSet(s.ID)
	if set == nil || s.Deleted() || !v.hasVersion(yieldingTypesVersion) {
		return nil
	}
	t := v.Type(s.Type)
	if t.DefaultReplicas() != 2 || max(set.MinCopies, set.TargetCopies) != 1 {
		return nil
	}
	var leaving *cairn.Replica
	var staying []cairn.NodeID
	for r := range v.ReplicasOf(s.ID) {
		switch {
		case r.Want.Presence != cairn.Present || r.IsAsync:
		case v.Node(r.Node).IsRetiring:
			leaving = r
		case !slices.Contains(staying, r.Node):
			staying = append(staying, r.Node)
		}
	}
	if leaving == nil || len(staying) < 2 || v.Move(s.ID).Running() {
		return nil
	}
	for node := range v.NodesForNewReplicas(t, s.Protocol) {
		if !slices.Contains(staying, node) {
			return nil
		}
	}
	return leaving
}

// HasTwoStayingCopies reports whether two nodes that are not being retired have a working replica with
// all writes.
func (v *View) HasTwoStayingCopies(id cairn.ShareID) bool {
	return v.countNodes(id, func(r *cairn.Replica) bool {
		return r.Want.Presence == cairn.Present && r.State != cairn.ReplicaOutOfSync && !v.IsLost(r) && !v.Node(r.Node).IsRetiring
	}) >= 2
}

// removeThirdReplica needs no verification, because the two replicas that remain repair each other.
func (tx *Tx) removeThirdReplica(third *cairn.Replica) error {
	if !tx.HasTwoStayingCopies(third.Share) {
		return wrapf(cairn.ErrStale, "%s: is needed until two other replicas are in sync", third.Ref())
	}
	_, err := (&RemoveReplica{Replica: third.ID}).apply(tx)
	return err
}
