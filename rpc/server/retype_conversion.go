package server

import (
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// conversionReason is RetypeShareResponse.Why for a conversion.
const conversionReason = "its files must be copied into a volume"

// planConversion completes a retype that copies the share's files into a volume. c has the IDs of
// the task and of the new replica.
func (s *Server) planConversion(v *fsm.View, share *cairn.Share, t *cairn.ShareType, req *pb.RetypeShareRequest, c *fsm.RetypeShare) error {
	if _, err := replicasForRetype(v, t, int(req.GetReplicas())); err != nil {
		return err
	}
	if err := v.CheckCanConvert(share, t); err != nil {
		return err
	}
	switch {
	case req.GetStay() || req.GetHold():
		return fmt.Errorf("%s: cannot get type %s in place or with a manual cutover: %s, which interrupts its clients: %w", share.Ref(), t.Name, conversionReason, cairn.ErrPrecondition)
	case !req.GetAllowOffline():
		return cairn.CauseNeedsOutage.Wrap(fmt.Errorf("%s: is not served at the end of its conversion to type %s, and the request does not allow that: %w", share.Ref(), t.Name, cairn.ErrPrecondition),
			share.Ref(), t.Name, share.Project)
	}
	candidates := s.placementCandidates(v)
	mirrors, postponed, err := placement.PlanMirrorsForRetype(v, share, t, int(req.GetReplicas()), candidates)
	if err != nil {
		return err
	}
	c.IsConversion, c.DesiredReplicas = true, int64(1+len(mirrors)+postponed)
	c.To.Pool, err = choosePoolForConversion(v, share, t, req.GetPool(), candidates)
	return err
}

// choosePoolForConversion prefers the share's own pool to the others of its node. If text is not
// empty, it names the only candidate.
func choosePoolForConversion(v *fsm.View, share *cairn.Share, t *cairn.ShareType, text string, candidates []placement.Candidate) (cairn.PoolID, error) {
	from, want := v.Replica(share.Active), placement.ReplicaRequest(v, share)
	want.Type = t
	candidates = slices.DeleteFunc(candidates, func(c placement.Candidate) bool { return c.Pool.Node != from.Node })
	own := want
	if own.Pool = from.Pool; text != "" {
		named, err := findTargetPool(v, text)
		if err != nil {
			return "", err
		}
		if named.Node != from.Node {
			return "", fmt.Errorf("%s: can be converted only on its own node; move it afterwards: %w", share.Ref(), cairn.ErrInvalid)
		}
		own.Pool, want.Pool = named.ID, named.ID
	}
	pool, err := placement.Place(own, candidates)
	if err != nil {
		pool, err = placement.Place(want, candidates)
	}
	if err != nil {
		return "", fmt.Errorf("%s: needs a second replica on its node for the copy of its files: %w", share.Ref(), err)
	}
	return pool.ID, nil
}

// describeConversion returns what the clients of a share must expect from its conversion.
func describeConversion(v *fsm.View, share *cairn.Share, t *cairn.ShareType) string {
	where := "at the same address"
	switch next, own := v.AddressAfterConversion(share, t), v.ServiceAddress(share.ID); {
	case next.IsValid() && !own.IsValid():
		where = "at its new service address, which is " + next.String() + " unless another share takes that first"
	case !next.IsValid() && own.IsValid():
		where = "at the address of its node"
	}
	return "it is served while its files are copied, but not during a last pass that checks them all and copies the changed ones; its clients must then mount it again " + where
}
