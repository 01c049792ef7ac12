package placement

import (
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// The shares of a server with automatic failover are served from one node, so the replicas that leave
// a node must all go to the same one.

// CanSiblingsFollow reports whether the target has room for a replica, and for those that the other
// shares of its server have on the same node. It is true for a share that fails over by itself.
func (p *Planner) CanSiblingsFollow(v *fsm.View, from *cairn.Replica, target cairn.NodeID) bool {
	return !failsOverWithSiblings(v, v.Share(from.Share)) || siblingsFit(v, from, target, p.candidatesOn(v, target))
}

func failsOverWithSiblings(v *fsm.View, share *cairn.Share) bool {
	return v.HasSiblings(share) && v.ShareServer(share.Server).Failover == cairn.FailoverAuto
}

// siblingsFit uses up the capacity of the candidates, which are the target's pools.
func siblingsFit(v *fsm.View, from *cairn.Replica, target cairn.NodeID, candidates []Candidate) bool {
	for share := range v.LiveSharesOfServer(v.ShareServer(v.Share(from.Share).Server)) {
		r := v.ReplicaOn(share, from.Node)
		if r == nil || v.ReplicaOn(share, target) != nil {
			continue
		}
		chosen, err := Place(MoveRequest(v, share, r), candidates)
		if err != nil {
			return false
		}
		candidates[slices.IndexFunc(candidates, func(c Candidate) bool { return c.Pool.ID == chosen.ID })].Provisioned += share.Size
	}
	return true
}

// preferRoomForSiblings makes the first share that leaves a node choose one that the others can follow to.
func (p *Planner) preferRoomForSiblings(v *fsm.View, req *Request, from *cairn.Replica) {
	isChosen := func(node cairn.NodeID) bool { return !slices.Contains(req.Apart, node) }
	if !failsOverWithSiblings(v, v.Share(from.Share)) || slices.ContainsFunc(req.Preferred, isChosen) {
		return
	}
	all := Candidates(v, p.Free)
	req.Preferred = nil
	for node := range v.Nodes() {
		pools := slices.DeleteFunc(slices.Clone(all), func(c Candidate) bool { return c.Pool.Node != node.ID })
		if !slices.Contains(req.Apart, node.ID) && siblingsFit(v, from, node.ID, pools) {
			req.Preferred = append(req.Preferred, node.ID)
		}
	}
}
