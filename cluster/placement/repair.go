package placement

import (
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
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
// the pool into its reserve. If no other node has room, the lost replica's node will do.
func (p *Planner) PlaceRepair(v *fsm.View, share *cairn.Share, lost *cairn.Replica, bytes int64) (cairn.PoolID, error) {
	req := ReplicaRequest(v, share)
	if lost != nil {
		req = MoveRequest(v, share, lost)
	}
	req.Apart, req.Driver = NodesOf(v, share), requiredDriver(req.Type, v.Pool(v.Replica(share.Active).Pool))
	req.Incoming = bytes
	for node := range v.Nodes() {
		if v.IsLinkBroken(v.Replica(share.Active).Node, node.ID) {
			req.Unreachable = append(req.Unreachable, node.ID)
		}
	}
	req.applyStoredConstraints(v, share)
	candidates := Candidates(v, p.Free)
	pool, err := Place(req, candidates)
	if err == nil {
		return pool.ID, nil
	}
	if lost != nil && v.CommandVersion() >= fsm.HealingVersion {
		i := slices.Index(req.Apart, lost.Node)
		req.Apart = slices.Delete(req.Apart, i, i+1)
		if pool, err := Place(req, candidates); err == nil {
			return pool.ID, nil
		}
	}
	return "", err
}

// applyStoredConstraints adds the constraints with which the share was created.
func (r *Request) applyStoredConstraints(v *fsm.View, share *cairn.Share) {
	r.Zones = v.AllowedZones(share)
	for _, id := range share.ApartFrom {
		if other := v.Share(id); other != nil && !other.Deleted() && other.Project == share.Project {
			r.Far = append(r.Far, Neighbour{other.Ref().String(), NodesOf(v, other)})
		}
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
	}
	return c
}
