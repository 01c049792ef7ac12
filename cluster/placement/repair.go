package placement

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// recordConstraints stores in a new share the constraints that also apply to its later replicas.
func (c *Creation) recordConstraints(v *fsm.View, share *cairn.Share, zone string, names Resolver) error {
	if v.CommandVersion() < fsm.HealingVersion {
		return nil
	}
	if zone != "" {
		share.Zones = []string{zone}
	}
	for _, text := range c.Far {
		other, err := names.FindShare(v, text)
		if err != nil {
			return err
		}
		if !slices.Contains(share.ApartFrom, other.ID) {
			share.ApartFrom = append(share.ApartFrom, other.ID)
		}
	}
	return nil
}

// PlaceRepair chooses the pool for a standby that the cluster adds on its own, within the share's
// constraints. lost is the replica that it replaces, or nil. Copying that many bytes must not fill
// the pool into its reserve. The old replica's node comes last, or first if its pool is frozen. A pool
// that keeps failing replaces no working replica of such a pool. A node in maintenance will do if hosts
// wait.
func (p *Planner) PlaceRepair(v *fsm.View, share *cairn.Share, lost *cairn.Replica, bytes int64) (cairn.PoolID, error) {
	req := ReplicaRequest(v, share)
	if lost != nil {
		req = MoveRequest(v, share, lost)
	}
	req.Apart, req.Driver = NodesOf(v, share), requiredDriver(req.Type, v.Pool(v.Replica(share.Active).Pool))
	if req.Incoming = bytes; lost != nil {
		p.preferRoomForSiblings(v, &req, lost)
	}
	for node := range v.Nodes() {
		if v.IsLinkBroken(v.Replica(share.Active).Node, node.ID) {
			req.Unreachable = append(req.Unreachable, node.ID)
		}
		if policy.CannotServeOn(v, share, node.ID) {
			req.cannotServe = append(req.cannotServe, node.ID)
		}
	}
	req.applyStoredConstraints(v, share)
	var offSite []string
	if lost == nil && v.LacksOnlyOffSiteStandbys(share) {
		offSite = share.MissingOffSiteZones
	} else if lost != nil && v.IsOffSite(lost) {
		offSite = []string{v.Node(lost.Node).Zone}
	}
	if offSite != nil {
		req.Zones, req.offSiteZones = offSite, offSite
	}
	req.avoidsMaintenance, req.failing = true, p.Failing
	// Each attempt allows more than the one before.
	attempts := []Request{req}
	if lost != nil && v.Pool(lost.Pool).Frozen && hasGoodPool(req.WithNodeOf(lost), poolsBeside(lost, Candidates(v, p.Free))) {
		attempts[0] = req.WithNodeOf(lost)
		attempts[0].Preferred = []cairn.NodeID{lost.Node}
	}
	if offSite != nil && len(share.Zones) == 0 {
		req.Zones = slices.Concat(offSite, unusedZones(v, share))
		attempts = append(attempts, req)
	}
	if lost != nil && v.CommandVersion() >= fsm.HealingVersion {
		req = req.WithNodeOf(lost)
		req.source = "" // A rebuild may use the same pool.
		attempts = append(attempts, req)
	}
	if len(p.Failing) > 0 && (lost == nil || v.IsLost(lost) || !slices.Contains(p.Failing, lost.Pool)) {
		req.failing = nil
		attempts = append(attempts, req)
	}
	// An unfit replica still protects the data, so it may replace any replica except an unfit one.
	if len(req.cannotServe) > 0 && (lost == nil || v.IsLost(lost) || policy.MustRetire(v, lost) || !slices.Contains(req.cannotServe, lost.Node)) {
		req.cannotServe = nil
		attempts = append(attempts, req)
	}
	if policy.MarginOf(v, share).Now < 0 {
		req.avoidsMaintenance = false
		attempts = append(attempts, req)
	}
	if move := v.Move(share.ID); move.Running() && move.Type != "" { // Prefer a pool that suits the next type.
		retyped := attempts[0]
		retyped.Type = v.EffectiveType(share, v.TypeOf(share, v.Replica(move.To)))
		if pool, err := Place(retyped, acceptedCandidates(attempts[0], Candidates(v, p.Free))); err == nil {
			return pool.ID, nil
		}
	}
	pool, err := p.newRebuildSet(v, share).placeFirst(attempts)
	if err != nil && offSite != nil {
		err = fmt.Errorf("the standby must stay off-site: %w", err)
	}
	return pool, err
}

// acceptedCandidates removes the candidates that the request rejects.
func acceptedCandidates(req Request, all []Candidate) []Candidate {
	j, err := newEvaluator(req, all)
	return slices.DeleteFunc(all, func(c Candidate) bool { return err != nil || j.firstFilterRejection(c) != nil })
}

// newRebuildSet prefers the pools in which a new mirror of a clone can share the space of its source.
// The snapshot need not have arrived there yet.
func (p *Planner) newRebuildSet(v *fsm.View, share *cairn.Share) replicaSet {
	set := replicaSet{view: v, candidates: Candidates(v, p.Free)}
	snap := v.Snapshot(share.Source)
	if snap == nil || v.MirrorSet(share.ID) == nil || v.MirrorSet(snap.Share) == nil {
		return set
	}
	for r := range v.ReplicasOf(snap.Share) {
		i := slices.IndexFunc(set.candidates, func(c Candidate) bool { return c.Pool.ID == r.Pool })
		if i < 0 || r.IsAsync || r.Want.Presence != cairn.Present || v.IsLost(r) {
			continue
		}
		pool := set.candidates[i].Pool
		if rank, _ := set.candidates[i].drawback(); rank == 0 && !slices.Contains(pool.Capabilities, cairn.CapLinkedClone) && !slices.Contains(pool.Capabilities, cairn.CapThick) {
			set.sources = append(set.sources, set.candidates[i])
		}
	}
	return set
}

// placeFirst returns the pool for the first request that fits, or the error of the first request.
func (s replicaSet) placeFirst(attempts []Request) (_ cairn.PoolID, first error) {
	for _, req := range attempts {
		pool, err := s.placeReplica(req)
		if err == nil {
			return pool.ID, nil
		}
		first = cmp.Or(first, err)
	}
	return "", first
}

// unusedZones returns the zones in which no replica counts towards the share's spread.
func unusedZones(v *fsm.View, share *cairn.Share) (zones []string) {
	used := zonesOf(v, share)
	for node := range v.StorageNodes() {
		if node.Zone != "" && !slices.Contains(used, node.Zone) && !slices.Contains(zones, node.Zone) {
			zones = append(zones, node.Zone)
		}
	}
	return zones
}

// applyStoredConstraints adds the constraints with which the share was created.
func (r *Request) applyStoredConstraints(v *fsm.View, share *cairn.Share) {
	r.Zones = v.AllowedZones(share)
	for _, other := range v.SharesApartFrom(share) {
		r.Far = append(r.Far, Neighbour{other.Ref().String(), NodesOf(v, other)})
	}
}

// explainMissingReplica adds to a condition about a missing replica why no pool can take it. It
// returns other conditions unchanged. The free space on disks is not known here.
func explainMissingReplica(v *fsm.View, c cairn.Condition) cairn.Condition {
	if c.Reason != cairn.ReasonReplicaMissing {
		return c
	}
	planner := Planner{Free: func(cairn.PoolID) int64 { return -1 }}
	if _, err := planner.PlaceRepair(v, v.Share(cairn.ShareID(c.Resource.ID)), nil, 0); err != nil {
		c.Message += ", and " + strings.TrimSuffix(strings.TrimSuffix(err.Error(), ": "+cairn.ErrCapacity.Error()), ": "+cairn.ErrNotSupported.Error())
		if cause, args := cairn.CauseOf(err); cause == cairn.CauseNoPoolFits {
			c.Origin = cairn.Origin{State: cairn.OriginState(args["obstacle"]), Name: args["name"]}
		}
	}
	return c
}

// spareCondition returns a condition if the removal of a replica has left the share without a margin,
// although a pool has room for another one.
func spareCondition(v *fsm.View, share *cairn.Share) (cairn.Condition, bool) {
	if !policy.HasLostItsSpare(v, share) {
		return cairn.Condition{}, false
	}
	planner := Planner{Free: func(cairn.PoolID) int64 { return -1 }}
	_, err := planner.PlaceRepair(v, share, nil, 0)
	return cairn.Condition{
		Resource: share.Ref(), Project: share.Project, Health: cairn.HealthAtRisk, Reason: cairn.ReasonNoSpareReplica, Since: share.ReducedAt,
		Message: "a replica was removed, so the next failure or reboot of one of its nodes stops its " + share.ClientNoun() + "; another node has room",
	}, err == nil
}
