package placement

import (
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// PlanMirrorsForRetype chooses the pools of the mirrors that a volume gets with the synchronous
// type t, so that it has the requested number of replicas, or a default if that is 0. As in a
// creation, it postpones the mirrors for which only nodes or pools that are out of service have room.
func PlanMirrorsForRetype(v *fsm.View, share *cairn.Share, t *cairn.ShareType, requested int, candidates []Candidate) (pools []cairn.PoolID, postponed int, err error) {
	req := ReplicaRequest(v, share)
	req.Type = t
	copies, lost := 0, 0
	for r := range v.ReplicasOf(share.ID) {
		req.Apart = append(req.Apart, r.Node)
		if r.Want.Presence == cairn.Present && !r.IsAsync {
			if copies++; v.IsLost(r) {
				lost++
			}
		} else if r.IsAsync && requested > 0 {
			requested--
		}
	}
	minCopies, _ := t.MinCopies() // A stored type is valid.
	wanted, old := minCopies, v.MirrorSet(share.ID)
	// A pair that gets a higher min_copies would otherwise stop with either of its nodes.
	losesSpare := old != nil && int64(copies) > max(old.MinCopies, old.TargetCopies) && copies <= minCopies
	if requested > 0 {
		wanted = requested
	} else if old == nil || losesSpare || copies == 1 && (share.IsOnVolume || v.Type(share.Type).DefaultReplicas() == 1) {
		nodes := make(map[cairn.NodeID]bool)
		for _, c := range candidates {
			if fsm.CanServe(c.Pool, t, share.Protocol) {
				nodes[c.Pool.Node] = true
			}
		}
		// The conversion must not wait for standbys that are lost.
		if copies == 1 || losesSpare || copies-lost < minCopies && lost > 0 || t.Specs[cairn.SpecDefaultReplicas] != "" {
			wanted = max(wanted, min(t.DefaultReplicas(), len(nodes)))
		}
	}
	set := replicaSet{candidates: candidates, count: wanted, view: v}
	for ; copies < wanted; copies++ {
		pool, err := Place(req, candidates)
		if err != nil && set.canCompleteLater(req, copies) {
			return pools, wanted - copies, nil
		}
		if err != nil {
			return nil, 0, fmt.Errorf("%s: replica %d of %d for type %s: %w", share.Ref(), copies+1, wanted, t.Name, err)
		}
		pools = append(pools, pool.ID)
		req.addReplica(v.Node(pool.Node))
	}
	return pools, 0, nil
}
