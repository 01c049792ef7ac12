package placement

import (
	"cmp"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// MoveRequest returns the placement request for moving a replica. The destination must be on a node
// that has no replica of the share, and use the same driver unless replication is synchronous.
func MoveRequest(v *fsm.View, share *cairn.Share, from *cairn.Replica) Request {
	req := ReplicaRequest(v, share)
	if source := v.Pool(from.Pool); source != nil {
		req.Driver = requiredDriver(req.Type, source)
	}
	req.Apart = NodesOf(v, share)
	if protectsFromZoneLoss(from) {
		req.removeZone(v.Node(from.Node).Zone)
	}
	if v.IsOffSite(from) {
		req.offSiteZones = []string{v.Node(from.Node).Zone}
	}
	if req.Network != nil && req.Subnet == "" && from.ID == share.Active {
		for node := range v.Nodes() {
			if v.CheckServerAvailable(share, node.ID) == nil {
				req.Preferred = append(req.Preferred, node.ID)
			}
		}
	}
	return req
}

// WithNodeOf returns a request for the move of a replica that also allows the other pools of its node.
func (r Request) WithNodeOf(from *cairn.Replica) Request {
	if i := slices.Index(r.Apart, from.Node); i >= 0 {
		r.Apart, r.source = slices.Concat(r.Apart[:i], r.Apart[i+1:]), from.Pool
	}
	return r
}

// OpenMoveRequest is MoveRequest for a user who names no target. The replica leaves its node, unless
// no other node has a good pool, or only its own pool is being emptied.
func OpenMoveRequest(v *fsm.View, share *cairn.Share, from *cairn.Replica, candidates []Candidate) Request {
	req := MoveRequest(v, share, from)
	own := req.WithNodeOf(from)
	switch beside := poolsBeside(from, candidates); {
	case len(beside) == 0:
		return req
	case v.Pool(from.Pool).Frozen && hasGoodPool(own, beside):
		own.Preferred = []cairn.NodeID{from.Node}
	case hasGoodPool(req, candidates):
		return req
	}
	return own
}

// poolsBeside returns the other pools of a replica's node.
func poolsBeside(r *cairn.Replica, candidates []Candidate) []Candidate {
	return slices.DeleteFunc(slices.Clone(candidates), func(c Candidate) bool { return c.Pool.Node != r.Node || c.Pool.ID == r.Pool })
}

// hasGoodPool reports whether a pool fits that is neither slow nor nearly full.
func hasGoodPool(req Request, candidates []Candidate) bool {
	return slices.ContainsFunc(acceptedCandidates(req, slices.Clone(candidates)), func(c Candidate) bool {
		rank, _ := c.drawback()
		return rank == 0
	})
}

// IncompatibilityReason returns why a pool cannot host the requested share type, or "" if it can.
// It ignores whether the pool currently accepts new replicas.
func IncompatibilityReason(req Request, c Candidate) (string, error) {
	exprs, err := compileTypeExpressions(req.Type)
	if err != nil {
		return "", err
	}
	if m := req.Check(c.Node, c.Pool); m != nil && m.Never {
		return m.Reason, nil
	}
	return cmp.Or(checkZeroOnDelete(req, c), exprs.rejectionReason(req, c)), nil
}

// Planner chooses the pools of new shares and of replicas that move.
type Planner struct {
	Free func(cairn.PoolID) int64 // free bytes of a pool, -1 if unknown
	// Failing lists the pools that keep failing, which repairs avoid.
	Failing []cairn.PoolID
}

// Mover is an alias of Planner, retained for compatibility.
type Mover = Planner

// PlaceMove chooses a pool on another node for a replica. The error explains why no pool fits.
func (p *Planner) PlaceMove(v *fsm.View, share *cairn.Share, from *cairn.Replica) (cairn.PoolID, error) {
	req, candidates := MoveRequest(v, share, from), Candidates(v, p.Free)
	constrained := req
	constrained.applyStoredConstraints(v, share)
	pool, err := Place(constrained, candidates)
	if err != nil { // An operator has asked for the node to be emptied, so any pool will do.
		pool, err = Place(req, candidates)
	}
	if err != nil {
		return "", err
	}
	return pool.ID, nil
}

// PlaceNew chooses another pool for a share whose creation failed in its current pool. If possible,
// it also avoids the pool that was tried before that one. If no new pool fits, it chooses that of a
// standby.
func (p *Planner) PlaceNew(v *fsm.View, share *cairn.Share) (cairn.PoolID, error) {
	failed := v.Replica(share.Active).Pool
	req := Request{Fit: v.FitOf(share), Size: share.Size}
	if req.applyStoredConstraints(v, share); share.Source != "" {
		return p.placeCloneAgain(v, share, req)
	}
	for r := range v.ReplicasOf(share.ID) {
		if r.ID != share.Active {
			req.Replicated, req.Driver = true, requiredDriver(req.Type, v.Pool(r.Pool))
			req.addReplica(v.Node(r.Node))
		}
	}
	candidates := slices.DeleteFunc(Candidates(v, p.Free), func(c Candidate) bool { return c.Pool.ID == failed })
	if last := v.Move(share.ID); last != nil {
		fresh := slices.DeleteFunc(slices.Clone(candidates), func(c Candidate) bool { return c.Pool.ID == last.Source })
		if pool, err := Place(req, fresh); err == nil {
			return pool.ID, nil
		}
	}
	pool, err := Place(req, candidates)
	if err == nil {
		return pool.ID, nil
	}
	if standby := findStandbyToContinue(v, share); standby != "" {
		return standby, nil
	}
	return "", err
}
