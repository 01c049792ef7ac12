package placement

import (
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// requiredDriver returns the driver that a replica needs to replicate with one in the given pool. It
// returns "" for synchronous replication, which uses no driver's streams.
func requiredDriver(t *cairn.ShareType, other *cairn.Pool) string {
	if t.Replication == cairn.ReplicationSync {
		return ""
	}
	return other.Driver
}

// checkNodesForMirrors rejects a synchronous volume that has more replicas than there are nodes to
// serve it. The request may name no number, so the error explains where it comes from.
func checkNodesForMirrors(v *fsm.View, share *cairn.Share, t *cairn.ShareType, replicas int) error {
	if t.Replication != cairn.ReplicationSync {
		return nil
	}
	nodes := nodesServing(v, share.Protocol)
	minCopies, _ := t.MinCopies() // A stored type is valid.
	needed, advice := max(replicas, minCopies), "add nodes"
	switch {
	case len(nodes) >= needed:
		return nil
	case len(nodes) >= minCopies:
		advice += ", or request fewer replicas"
	default:
		advice += ", or use another type"
	}
	return fmt.Errorf("volume %s: %d replicas of type %s need %[2]d nodes with a pool that serves %[4]s, and the cluster has %d; %s: %w",
		share.Name, needed, t.Name, share.Protocol, len(nodes), advice, cairn.ErrPrecondition)
}

func nodesServing(v *fsm.View, protocol cairn.Protocol) map[cairn.NodeID]bool {
	nodes := make(map[cairn.NodeID]bool)
	for pool := range v.Pools() {
		if slices.Contains(pool.Protocols, protocol) {
			nodes[pool.Node] = true
		}
	}
	return nodes
}
