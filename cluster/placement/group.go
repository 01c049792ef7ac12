package placement

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// PlaceGroup chooses the pool that a new group prefers for its members. The pool suits as many of
// the members' types as possible. It returns "" if no pool fits now, and an error if the group's
// zone can never hold one of the types.
func PlaceGroup(v *fsm.View, g *cairn.Group, all []Candidate) (chosen cairn.PoolID, _ error) {
	suitable := slices.Clone(all)
	for _, id := range v.MemberTypes(g) {
		req := Request{Fit: fsm.Fit{Type: v.TypeByID(id)}, Zone: g.Zone}
		if _, err := Place(req, all); g.Zone != "" && errors.Is(err, cairn.ErrNotSupported) {
			return "", fmt.Errorf("type %s: %w", req.Type.Name, err)
		}
		pool, err := Place(req, suitable)
		if err != nil {
			continue // Members of this type are placed in other pools.
		}
		chosen = pool.ID
		suitable = slices.DeleteFunc(suitable, func(c Candidate) bool {
			_, err := Place(req, []Candidate{c})
			return err != nil
		})
	}
	return chosen, nil
}

// GroupPool returns the pool that a group prefers for new members: that of its oldest member, or
// else the one that PlaceGroup chose. It returns nil if there is none.
func GroupPool(v *fsm.View, g *cairn.Group) *cairn.Pool {
	for member := range v.Members(g.ID) {
		return v.Pool(v.Replica(member.Active).Pool)
	}
	return v.Pool(g.Pool)
}

// placeMember places the active replica of a new share in the pool that its group prefers, or else
// in that pool's zone, or else wherever the request allows.
func (s replicaSet) placeMember(req Request, v *fsm.View, g *cairn.Group) ([]cairn.PoolID, error) {
	if pool := GroupPool(v, g); pool != nil {
		inPool, inZone := req, s
		inPool.Pool, inZone.activeZone = pool.ID, v.Node(pool.Node).Zone
		if pools, err := s.placeAllReplicas(inPool); err == nil {
			return pools, nil
		}
		if pools, err := inZone.placeAllReplicas(req); err == nil {
			return pools, nil
		}
	}
	return s.placeAllReplicas(req)
}
