package fsm

import (
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// SetNetworkFault records the leader's verdict on a node's connections. No peers means no fault.
type SetNetworkFault struct {
	Node     cairn.NodeID
	Peers    []cairn.NodeID
	IsBlamed bool
}

func (*SetNetworkFault) opCode() Op                  { return OpSetNetworkFault }
func (c *SetNetworkFault) idempotencyTarget() string { return "node/" + string(c.Node) }

func (c *SetNetworkFault) apply(tx *Tx) (string, error) {
	old := tx.Node(c.Node)
	if old == nil {
		return "", notFoundError(cairn.KindNode, c.Node)
	}
	for _, id := range c.Peers {
		if tx.Node(id) == nil {
			return "", notFoundError(cairn.KindNode, id)
		}
	}
	row := *old
	row.Network = cairn.NetworkFault{}
	if len(c.Peers) > 0 {
		row.Network = cairn.NetworkFault{Peers: c.Peers, IsBlamed: c.IsBlamed, Since: tx.meta.At}
	}
	switch {
	case row.Network.Equal(old.Network):
		return string(c.Node), nil
	case len(c.Peers) == 0:
		tx.emitEvent("node.reachable", "", row.Ref(), row.Name)
	case c.IsBlamed:
		tx.emitEvent("node.unreachable", "", row.Ref(), row.Name, tx.joinNodeNames(c.Peers))
	default:
		tx.emitEvent("node.link_broken", "", row.Ref(), row.Name, tx.joinNodeNames(c.Peers))
	}
	if len(c.Peers) > 0 && len(old.Network.Peers) > 0 {
		row.Network.Since = old.Network.Since
	}
	putRow(tx, tx.nodes, &row)
	return string(c.Node), nil
}

// joinNodeNames returns the sorted names of those nodes that are still members.
func (v *View) joinNodeNames(ids []cairn.NodeID) string {
	var names []string
	for _, id := range ids {
		if node := v.Node(id); node != nil {
			names = append(names, node.Name)
		}
	}
	slices.Sort(names)
	return strings.Join(names, ", ")
}

// linkConditions returns a condition for the broken links that the node's row lists. It belongs to
// the cluster, because neither end is known to be faulty.
func (v *View) linkConditions(n *cairn.Node) []cairn.Condition {
	peers := slices.DeleteFunc(slices.Clone(n.Network.Peers), func(id cairn.NodeID) bool {
		peer := v.Node(id)
		return peer == nil || peer.Network.IsBlamed
	})
	if n.Network.IsBlamed || len(peers) == 0 {
		return nil
	}
	return []cairn.Condition{{
		Resource: cairn.Ref{Kind: cairn.KindCluster, ID: string(v.Cluster().ID), Name: v.Cluster().Name},
		Health:   cairn.HealthDegraded, Reason: cairn.ReasonLinkBroken, Since: n.Network.Since,
		Message: "the network fails between node " + n.Name + " and " + v.joinNodeNames(peers),
	}}
}

// IsLinkBroken reports whether two nodes are known to be unable to exchange messages.
func (v *View) IsLinkBroken(a, b cairn.NodeID) bool {
	return slices.Contains(v.Node(a).Network.Peers, b) || slices.Contains(v.Node(b).Network.Peers, a)
}

// ReachesOtherReplicas reports whether the replica's node has no broken link to another node of its
// share, apart from nodes that are down or blamed.
func (v *View) ReachesOtherReplicas(r *cairn.Replica) bool {
	for other := range v.ReplicasOf(r.Share) {
		if node := v.Node(other.Node); other.Want.Presence == cairn.Present && node.State == cairn.NodeUp && !node.Network.IsBlamed && v.IsLinkBroken(r.Node, node.ID) {
			return false
		}
	}
	return true
}

// ReplicasAtBrokenLinks returns the active replicas on nodes that are not blamed, and that do not
// reach all their standbys.
func (v *View) ReplicasAtBrokenLinks() []*cairn.Replica {
	return v.replicasAtNetworkFaults(func(r *cairn.Replica) bool {
		return r.Role == cairn.RoleActive && !v.Node(r.Node).Network.IsBlamed && !v.ReachesOtherReplicas(r)
	})
}

// IsCutOff reports whether the replica is a standby that cannot reach the active replica's node,
// although that is up. It stays in sync, but falls behind for as long as the fault lasts.
func (v *View) IsCutOff(r *cairn.Replica) bool {
	active := v.Replica(v.Share(r.Share).Active)
	return active != nil && v.Node(active.Node).State == cairn.NodeUp && v.IsLinkBroken(active.Node, r.Node)
}

// replicasAtNetworkFaults returns the matching replicas on the nodes that have lost a peer. It reads
// no replica while the network is healthy.
func (v *View) replicasAtNetworkFaults(matches func(*cairn.Replica) bool) (all []*cairn.Replica) {
	var ends []cairn.NodeID
	for node := range v.Nodes() {
		if len(node.Network.Peers) > 0 {
			ends = append(append(ends, node.ID), node.Network.Peers...)
		}
	}
	slices.Sort(ends)
	for _, id := range slices.Compact(ends) {
		for r := range v.ReplicasOn(id) {
			if matches(r) {
				all = append(all, r)
			}
		}
	}
	return all
}
