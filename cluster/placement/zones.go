package placement

import (
	"fmt"
	"iter"
	"slices"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Nodes without a zone count as one zone, because they may all fail together.

// zone returns the zone of the pool's node.
func (c Candidate) zone() string {
	if c.Node == nil {
		return ""
	}
	return c.Node.Zone
}

// countInZone returns how many of the share's other replicas are in the zone.
func (r *Request) countInZone(zone string) (n int) {
	for _, other := range r.OtherZones {
		if other == zone {
			n++
		}
	}
	return n
}

// addReplica records that the share gets a replica on the node.
func (r *Request) addReplica(node *cairn.Node) {
	r.Apart, r.OtherZones = append(slices.Clip(r.Apart), node.ID), append(slices.Clip(r.OtherZones), node.Zone)
}

// removeZone records that a replica leaves the zone.
func (r *Request) removeZone(zone string) {
	if i := slices.Index(r.OtherZones, zone); i >= 0 {
		r.OtherZones = slices.Delete(slices.Clone(r.OtherZones), i, i+1)
	}
}

// protectsFromZoneLoss reports whether a replica counts towards the spread of its share. An
// asynchronous standby of a synchronous volume never takes over by itself.
func protectsFromZoneLoss(r *cairn.Replica) bool {
	return r.Want.Presence == cairn.Present && !r.IsAsync
}

// zonesOf returns the zone of each replica that counts towards the share's spread.
func zonesOf(v *fsm.View, share *cairn.Share) (zones []string) {
	for r := range v.ReplicasOf(share.ID) {
		if protectsFromZoneLoss(r) {
			zones = append(zones, v.Node(r.Node).Zone)
		}
	}
	return zones
}

// findCriticalZone returns a zone whose loss leaves fewer than the needed replicas. It finds none if
// the loss of any replica does that, because no placement is better then.
func findCriticalZone(zones []string, needed int) (zone string, isFound bool) {
	req := Request{OtherZones: zones}
	for _, zone := range zones {
		if len(zones) > needed && len(zones)-req.countInZone(zone) < needed {
			return zone, true
		}
	}
	return "", false
}

// planSpread returns the moves after which the share survives the loss of any zone. It returns nil
// if the share already does, or if the pools do not allow it. Only standbys move, so clients do not
// pause. Health and Balance both use it, so that a rebalance corrects what health reports.
func planSpread(v *fsm.View, share *cairn.Share, candidates func() []Candidate) (shifts []Shift) {
	t := v.Type(share.Type) // The preview of a dry run may have a type that is not stored yet.
	if t == nil || share.Deleted() || share.Status != cairn.StatusAvailable || share.Network != "" {
		return nil
	}
	needed, _ := t.MinCopies() // A stored type is valid.
	zone, isCritical := findCriticalZone(zonesOf(v, share), needed)
	if !isCritical || v.Move(share.ID).Running() {
		return nil
	}
	standbys := slices.DeleteFunc(slices.Collect(v.ReplicasOf(share.ID)), func(r *cairn.Replica) bool {
		return r.ID == share.Active || !protectsFromZoneLoss(r) || v.Node(r.Node).State != cairn.NodeUp
	})
	req := ReplicaRequest(v, share)
	req.Apart, req.Driver = NodesOf(v, share), requiredDriver(req.Type, v.Pool(v.Replica(share.Active).Pool))
	req.applyStoredConstraints(v, share)
	for ; isCritical; zone, isCritical = findCriticalZone(req.OtherZones, needed) {
		i := slices.IndexFunc(standbys, func(r *cairn.Replica) bool { return v.Node(r.Node).Zone == zone })
		req.removeZone(zone)
		to, err := Place(req, candidates())
		if i < 0 || err != nil || req.countInZone(v.Node(to.Node).Zone) >= req.countInZone(zone) {
			return nil
		}
		shifts = append(shifts, Shift{share, standbys[i], to.ID})
		standbys = slices.Delete(standbys, i, i+1)
		req.addReplica(v.Node(to.Node))
	}
	return shifts
}

// crowdedShares yields the shares that have several replicas in one zone. It reads
// no replica unless the cluster has several zones, and one of them has several nodes.
func crowdedShares(v *fsm.View) iter.Seq[*cairn.Share] {
	return func(yield func(*cairn.Share) bool) {
		nodesIn := make(map[string]int)
		for node := range v.StorageNodes() {
			nodesIn[node.Zone]++
		}
		type shareInZone struct {
			share cairn.ShareID
			zone  string
		}
		var crowded []cairn.ShareID
		seen := make(map[shareInZone]bool)
		for node := range v.StorageNodes() {
			if len(nodesIn) == 1 || nodesIn[node.Zone] == 1 {
				continue
			}
			for r := range v.ReplicasOn(node.ID) {
				key := shareInZone{r.Share, node.Zone}
				if seen[key] {
					crowded = append(crowded, r.Share)
				}
				seen[key] = true
			}
		}
		slices.Sort(crowded)
		for _, id := range slices.Compact(crowded) {
			if !yield(v.Share(id)) {
				return
			}
		}
	}
}

// zoneCondition returns a condition if the loss of one zone would stop the share, and a rebalance
// would correct that. Like every condition it depends only on the view, not on free bytes.
func zoneCondition(v *fsm.View, share *cairn.Share, candidates func() []Candidate) (cairn.Condition, bool) {
	shifts := planSpread(v, share, candidates)
	if len(shifts) == 0 {
		return cairn.Condition{}, false
	}
	all := Request{OtherZones: zonesOf(v, share)}
	zone, where := v.Node(shifts[0].From.Node).Zone, "the nodes without a zone"
	if zone != "" {
		where = "zone " + zone
	}
	return cairn.Condition{
		Resource: share.Ref(), Project: share.Project, Health: cairn.HealthDegraded, Reason: cairn.ReasonZoneAtRisk,
		Message: fmt.Sprintf("the loss of %s would stop it: %d of its %d replicas are there", where, all.countInZone(zone), len(all.OtherZones)),
	}, true
}

// candidatesOnDemand returns a function that computes the candidates at most once.
func candidatesOnDemand(v *fsm.View) func() []Candidate {
	return sync.OnceValue(func() []Candidate { return Candidates(v, func(cairn.PoolID) int64 { return -1 }) })
}

// ShareConditions is [fsm.View.ShareConditions] with the conditions that depend on placement.
func ShareConditions(v *fsm.View, share *cairn.Share) []cairn.Condition {
	all := v.ShareConditions(share)
	for i, c := range all {
		all[i] = explainMissingReplica(v, c)
	}
	if c, ok := marginCondition(v, share); ok {
		all = append(all, c)
		slices.SortStableFunc(all, func(a, b cairn.Condition) int { return b.Health.Severity() - a.Health.Severity() })
	}
	if c, ok := zoneCondition(v, share, candidatesOnDemand(v)); ok {
		return append(all, c) // No condition is milder, so the worst stays first.
	}
	return all
}

// Conditions is [fsm.View.Conditions] with the conditions that depend on placement.
func Conditions(v *fsm.View) iter.Seq[cairn.Condition] {
	return func(yield func(cairn.Condition) bool) {
		var unhealthy []cairn.ShareID
		for c := range v.Conditions() {
			if !yield(explainMissingReplica(v, c)) {
				return
			}
			if c.Reason == cairn.ReasonStandbyFault {
				unhealthy = append(unhealthy, cairn.ShareID(c.Resource.ID))
			}
		}
		for _, id := range sharesThatMayLackMargin(v, unhealthy) {
			if c, ok := marginCondition(v, v.Share(id)); ok && !yield(c) {
				return
			}
		}
		candidates := candidatesOnDemand(v)
		for share := range crowdedShares(v) {
			if c, ok := zoneCondition(v, share, candidates); ok && !yield(c) {
				return
			}
		}
	}
}
