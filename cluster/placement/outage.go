package placement

import (
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// minReplicas returns the number of replicas with which a new share of the type can start during an
// outage. Until every node is upgraded, nothing would add the others.
func minReplicas(v *fsm.View, t *cairn.ShareType, desired int) int {
	if v.CommandVersion() < fsm.HealingVersion {
		return desired
	}
	needed, _ := t.MinCopies() // A stored type is valid.
	return min(needed, desired)
}

// withoutOutages returns the candidates as they will be when all nodes are in service and all pools
// accept writes again.
func withoutOutages(candidates []Candidate) []Candidate {
	all := slices.Clone(candidates)
	for i, c := range all {
		if c.Node == nil || c.Node.State == cairn.NodeUp && !c.Node.Draining && !c.Node.Network.IsBlamed && c.Pool.Fault.Healthy() && !c.Pool.IsFull(c.Free) {
			continue
		}
		node, pool := *c.Node, *c.Pool
		node.State, node.Draining, node.Network, pool.Fault = cairn.NodeUp, false, cairn.NetworkFault{}, cairn.Fault{}
		all[i].Node, all[i].Pool, all[i].Free = &node, &pool, -1
	}
	return all
}

// canCompleteLater reports whether only outages keep a share with the placed replicas from getting
// the others. req is the request for the next one.
func (s replicaSet) canCompleteLater(req Request, placed int) bool {
	if placed == 0 || placed < minReplicas(s.view, req.Type, s.count) {
		return false
	}
	candidates := withoutOutages(s.candidates)
	for range s.count - placed {
		pool, err := Place(req, candidates)
		if err != nil {
			return false
		}
		req.addReplica(s.view.Node(pool.Node))
	}
	return true
}

// CapacityDuringOutages is like Capacity, but also counts the shares that would start with fewer
// replicas. Kubernetes creates no volume if the capacity is 0.
func CapacityDuringOutages(v *fsm.View, req Request, replicas int, candidates []Candidate) (available, largest int64, err error) {
	available, largest, err = Capacity(req, minReplicas(v, req.Type, replicas), candidates)
	if err != nil {
		return 0, 0, err
	}
	availableLater, largestLater, err := Capacity(req, replicas, withoutOutages(candidates))
	return min(available, availableLater), min(largest, largestLater), err
}

// findStandbyToContinue returns the pool of a standby that can replace the failed active replica of
// a new share, or "".
func findStandbyToContinue(v *fsm.View, share *cairn.Share) cairn.PoolID {
	for r := range v.ReplicasOf(share.ID) {
		if v.CanContinueCreation(r) {
			return r.Pool
		}
	}
	return ""
}

// placeCloneAgain chooses another pool for an unfinished clone, preferably one with the snapshot. It
// may be that of a standby, because fsm.PlaceElsewhere deletes those first.
func (p *Planner) placeCloneAgain(v *fsm.View, share *cairn.Share, req Request) (cairn.PoolID, error) {
	for r := range v.ReplicasOf(share.ID) {
		if r.Want.Presence != cairn.Present {
			req.Apart = append(req.Apart, r.Node)
		}
	}
	req.Replicated = share.DesiredReplicas > 1
	set, sources := replicaSet{candidates: Candidates(v, p.Free), count: 1, view: v}, v.WorkingSources(share)
	for _, source := range sources {
		if pools, err := set.placeCloneInSourcePool(req, source.Pool); err == nil {
			return pools[0], nil
		}
	}
	for _, source := range sources {
		if pools, err := set.placeStreamedClone(req, v.Pool(source.Pool)); err == nil {
			return pools[0], nil
		}
	}
	return "", fmt.Errorf("%s: no other pool can clone its snapshot: %w", share.Ref(), cairn.ErrCapacity)
}
