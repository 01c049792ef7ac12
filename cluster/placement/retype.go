package placement

import (
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// PlaceMirrorsForRetype chooses the pools of the mirrors that a volume gets with the synchronous
// type t, so that it has the requested number of replicas. If that is 0, a volume that has one
// replica and no mirror set gets the type's default, as far as the cluster has nodes for it. Any
// other gets min_copies.
func PlaceMirrorsForRetype(v *fsm.View, share *cairn.Share, t *cairn.ShareType, requested int, candidates []Candidate) (pools []cairn.PoolID, err error) {
	req := ReplicaRequest(v, share)
	req.Type = t
	copies := 0
	for r := range v.ReplicasOf(share.ID) {
		req.Apart = append(req.Apart, r.Node)
		if r.Want.Presence == cairn.Present && !r.IsAsync {
			copies++
		} else if r.IsAsync && requested > 0 {
			requested--
		}
	}
	wanted, _ := t.MinCopies() // A stored type is valid.
	if requested > 0 {
		wanted = requested
	} else if copies == 1 && v.MirrorSet(share.ID) == nil {
		nodes := make(map[cairn.NodeID]bool)
		for _, c := range candidates {
			if slices.Contains(c.Pool.Protocols, share.Protocol) {
				nodes[c.Pool.Node] = true
			}
		}
		wanted = max(wanted, min(t.DefaultReplicas(), len(nodes)))
	}
	for ; copies < wanted; copies++ {
		pool, err := Place(req, candidates)
		if err != nil {
			return nil, fmt.Errorf("%s: replica %d of %d for type %s: %w", share.Ref(), copies+1, wanted, t.Name, err)
		}
		pools = append(pools, pool.ID)
		req.addReplica(v.Node(pool.Node))
	}
	return pools, nil
}
