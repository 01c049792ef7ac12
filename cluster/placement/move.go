package placement

import (
	"cmp"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// MoveRequest asks for a pool for a copy of a share that is to leave its pool: of the same driver, on a node without a copy.
func MoveRequest(v *fsm.View, share *cairn.Share, from *cairn.Replica) Request {
	req := Request{Fit: fsm.Fit{Protocol: share.Protocol, Type: v.Type(share.Type), Replicated: true}, Size: share.Size}
	if home := v.Pool(from.Pool); home != nil {
		req.Driver = home.Driver
	}
	req.Apart = NodesOf(v, share)
	return req
}

// Unfit says why a type does not want its shares in a pool; "" if it does. Whether the pool takes new ones now does not matter.
func Unfit(req Request, c Candidate) (string, error) {
	wishes, err := wishesOf(req.Type)
	if err != nil {
		return "", err
	}
	if m := req.Check(c.Node, c.Pool); m != nil && m.Never {
		return m.Reason, nil
	}
	return cmp.Or(clears(req, c), wishes.refuses(req, c)), nil
}

// Planner chooses the pools of new shares and of replicas that move.
type Planner struct {
	Free func(cairn.PoolID) int64 // free bytes of a pool, -1 if unknown
}

// Mover is the former name of Planner.
type Mover = Planner

// PlaceMove chooses a pool on another node for a copy of a share, or says why there is none.
func (p *Planner) PlaceMove(v *fsm.View, share *cairn.Share, from *cairn.Replica) (cairn.PoolID, error) {
	pool, err := Place(MoveRequest(v, share, from), Candidates(v, p.Free))
	if err != nil {
		return "", err
	}
	return pool.ID, nil
}

// PlaceNew chooses another pool for a share that cannot be made where it was placed, and not the one that was tried before that, if there is a third one.
func (p *Planner) PlaceNew(v *fsm.View, share *cairn.Share) (cairn.PoolID, error) {
	failed := v.Replica(share.Active).Pool
	req := Request{Fit: fsm.Fit{Protocol: share.Protocol, Type: v.Type(share.Type)}, Size: share.Size}
	for r := range v.ReplicasOf(share.ID) {
		if r.ID != share.Active {
			req.Replicated, req.Driver = true, v.Pool(r.Pool).Driver
			req.Apart = append(req.Apart, r.Node)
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
	if err != nil {
		return "", err
	}
	return pool.ID, nil
}
