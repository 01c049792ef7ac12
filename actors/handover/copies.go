package handover

import (
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// FullPercent is the usage level from which a pool may keep a synchronous volume from writing.
const FullPercent = policy.FullPercent

// IsPoolFull reports whether the replicas in a pool may be unable to grow.
func IsPoolFull(pool *cairn.Pool) bool { return policy.IsPoolFull(pool) }

// CopiesWithoutNode counts the other nodes that stay up and have a synchronous volume in sync, and
// reports whether hosts need this node's copy too.
func CopiesWithoutNode(v *fsm.View, id cairn.ShareID, node cairn.NodeID) (copies int, isNeeded bool) {
	return countOtherCopies(v, id, node, func(*cairn.Replica) bool { return true })
}

// NeedsSpaceOfNode reports whether a synchronous volume has enough copies with space only with the node.
func NeedsSpaceOfNode(v *fsm.View, id cairn.ShareID, node cairn.NodeID) bool {
	copies, isNeeded := countOtherCopies(v, id, node, func(r *cairn.Replica) bool { return !IsPoolFull(v.Pool(r.Pool)) })
	return isNeeded && int64(copies)+1 == v.MirrorSet(id).MinCopies
}

func countOtherCopies(v *fsm.View, id cairn.ShareID, node cairn.NodeID, counts func(*cairn.Replica) bool) (copies int, isNeeded bool) {
	set := v.MirrorSet(id)
	if set == nil {
		return 0, false
	}
	hasCopy, others := false, make(map[cairn.NodeID]bool)
	for r := range v.ReplicasOf(id) {
		switch n := v.Node(r.Node); {
		case !slices.Contains(set.Members, r.ID) || !counts(r):
		case r.Node == node:
			hasCopy = true
		case n != nil && n.State == cairn.NodeUp && !n.IsStopping:
			others[r.Node] = true
		}
	}
	return len(others), hasCopy && int64(len(others)) < set.MinCopies
}
