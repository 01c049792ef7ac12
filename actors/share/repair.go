package share

import (
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

const triggerMissing = "it lacks a replica"

// planRepair plans one step towards the desired number of working replicas.
func (p *planner) planRepair() {
	if p.view.IsLost(p.view.Replica(p.share.Active)) {
		return // There is no source to copy from.
	}
	if r := p.onlyMirrorToVerifyPrimary(); r != nil {
		p.setWaitReason(p.describeLoss(r), "the primary may be outdated",
			"the primary has restarted since, perhaps from an older image of its disk; bring that replica back, or add one to continue with the primary's data")
		return
	}
	lost, move := p.overdueStandbys(), p.view.Move(p.share.ID)
	desired, count := p.view.DesiredReplicas(p.share), p.view.CountReplicas(p.share)
	if move.Running() {
		if p.planMoveCancellation(move, lost) {
			return
		}
		lost = p.withoutReplicasOfMove(move, lost)
	}
	// An off-site standby may wait for its zone forever, so missing replicas come first.
	if count < desired && !p.view.LacksOnlyOffSiteStandbys(p.share) {
		lost = slices.DeleteFunc(lost, p.view.IsOffSite)
	}
	// A replica that was already replaced but had to be retained is not replaced again.
	if len(lost) > 0 && count-len(lost) < desired {
		p.planRebuild(lost)
	}
	if count < desired && len(p.Steps) == 0 {
		p.planNewStandby(desired - count)
	}
	p.planMoveOffFullPool() // The other repairs may wait for a pool forever.
}

// planMoveCancellation plans to cancel a move whose target is lost, and reports whether it did. An
// operator's move is cancelled only if it is in the way of a repair.
func (p *planner) planMoveCancellation(move *cairn.Move, lost []*cairn.Replica) bool {
	to := p.view.Replica(move.To)
	isInTheWay := move.Lost || len(lost) > 1 || FindFullReplica(p.view, p.share) != nil ||
		p.share.LacksReplicasSince != 0 && p.view.IsMovingAcrossDrivers(p.share)
	if !containsReplica(lost, to.ID) || !isInTheWay || p.share.DesiredReplicas == 0 || p.isInMaintenance(to) || !p.view.CanAbandonMove(move) {
		return false
	}
	p.Steps = append(p.Steps, Step{Action: AbandonMove, Trigger: p.describeLoss(to), Command: &fsm.StopTask{Share: p.share.ID, Task: move.ID}})
	return true
}

// withoutReplicasOfMove counts the two replicas of a move as one, which is lost only if both are.
func (p *planner) withoutReplicasOfMove(move *cairn.Move, lost []*cairn.Replica) []*cairn.Replica {
	from, to := p.view.Replica(move.From), p.view.Replica(move.To)
	isTargetLost := containsReplica(lost, to.ID) && !p.isInMaintenance(to)
	if containsReplica(lost, from.ID) && !isTargetLost && len(lost) == 1 {
		p.planMoveOffNode(Rebuild, from, p.describeLoss(from)) // This only records the wait reason.
	}
	return slices.DeleteFunc(lost, func(r *cairn.Replica) bool {
		return r.ID == from.ID && !isTargetLost || r.ID == to.ID && from.Want.Presence == cairn.Present
	})
}

func containsReplica(all []*cairn.Replica, id cairn.ReplicaID) bool {
	return slices.ContainsFunc(all, func(r *cairn.Replica) bool { return r.ID == id })
}

// onlyMirrorToVerifyPrimary returns a lost mirror that may have newer writes than the primary, if
// hosts wait and no other mirror can tell. A new mirror would let them read the older data.
func (p *planner) onlyMirrorToVerifyPrimary() *cairn.Replica {
	set := p.view.MirrorSet(p.share.ID)
	if set == nil || set.MinCopies == 1 || p.view.CountWorkingCopies(p.share) > 1 {
		return nil
	}
	started := p.view.Node(p.view.Replica(p.share.Active).Node).RegisteredAt
	for r := range p.view.ReplicasOf(p.share.ID) {
		// Mirrors that were admitted in the current term have followed the restarted primary.
		isVerified := set.StoredTerm == set.Term && started < r.OutOfSyncAt
		if !isVerified && set.CanTakeOver(r.ID) && p.view.IsLost(r) && p.view.MayBeNewerThanActive(p.share, r) {
			return r
		}
	}
	return nil
}

// overdueStandbys returns the standbys that have been lost for the type's rebuild_after.
func (p *planner) overdueStandbys() (lost []*cairn.Replica) {
	after := p.view.RebuildAfter(p.view.Type(p.share.Type))
	for r := range p.view.ReplicasOf(p.share.ID) {
		isOverdue := after > 0 && max(p.Telemetry.DownFor[r.Node], p.Telemetry.LostFor[r.ID]) >= after
		if isOverdue && r.Role == cairn.RoleStandby && r.Want.Presence == cairn.Present {
			lost = append(lost, r)
		}
	}
	return lost
}

func (p *planner) isInMaintenance(r *cairn.Replica) bool {
	return p.view.Node(r.Node).MaintenanceUntil != 0
}

// planNewStandby plans to add one of the missing replicas. Mirrors come before asynchronous standbys.
func (p *planner) planNewStandby(missing int) {
	if p.recordWaitReasonIfBusy(triggerMissing) || p.recordWaitReasonIfManyNodesDown(triggerMissing) {
		return
	}
	// A standby that fails is retained, or it would be created again and again.
	p.Steps = append(p.Steps, Step{Action: Replenish, Trigger: triggerMissing, Command: &fsm.AddReplica{
		Share: p.share.ID, Replica: fsm.Placement{ID: cairn.ReplicaID(p.NewID())}, IsRepair: true, RetainOnFailure: true,
		IsAsync: int64(missing) <= p.share.MissingAsyncStandbys,
	}})
}

// planRebuild plans to replace one of the lost standbys.
func (p *planner) planRebuild(lost []*cairn.Replica) {
	move := p.view.Move(p.share.ID)
	rank := func(r *cairn.Replica) int {
		switch {
		case p.isInMaintenance(r):
			return 6
		case r.IsReplaced:
			return 5
		case p.view.IsOffSite(r):
			return 4
		case p.view.MustRetain(p.share, r):
			return 3
		case r.IsAsync:
			return 2
		}
		return 1
	}
	from := slices.MinFunc(lost, func(a, b *cairn.Replica) int { return rank(a) - rank(b) })
	trigger := p.describeLoss(from)
	// The replicas on nodes in maintenance are expected back, so they still count.
	others := slices.DeleteFunc(slices.Clone(lost), p.isInMaintenance)
	switch {
	case p.view.MoveDelaysRebuilds(p.share):
		p.planMoveOffNode(Rebuild, from, trigger)
	case len(others) == 0 || p.view.CountReplicas(p.share)-len(others) >= p.view.DesiredReplicas(p.share):
		waiting := lost[slices.IndexFunc(lost, p.isInMaintenance)]
		p.setWaitReason(p.describeLoss(waiting), "", "the node is in maintenance")
	case p.recordWaitReasonIfManyNodesDown(trigger):
	case !move.Running():
		p.planMoveOffNode(Rebuild, from, trigger)
	case !p.recordWaitReasonIfBusy(trigger):
		p.Steps = append(p.Steps, Step{Action: Replenish, Trigger: trigger, Command: &fsm.AddReplica{
			Share: p.share.ID, Replica: fsm.Placement{ID: cairn.ReplicaID(p.NewID())}, Replaces: from.ID, RetainOnFailure: true,
		}})
	}
}

func (p *planner) describeLoss(r *cairn.Replica) string {
	node, pool := p.view.Node(r.Node), p.view.Pool(r.Pool)
	switch {
	case node.State == cairn.NodeDown:
		return "node " + node.Name + ", which has a replica, is down"
	case !pool.Fault.Healthy():
		return "pool " + node.Name + "/" + pool.Name + ", which has a replica, has failed"
	case p.view.IsOutOfSpace(r):
		return p.describeFullPool(r)
	case p.view.IsTooSlow(r):
		return "pool " + node.Name + "/" + pool.Name + ", which has a replica, is too slow"
	case p.view.IsCutOff(r):
		return "node " + node.Name + ", which has a replica, cannot reach the active one"
	}
	return "its replica in pool " + node.Name + "/" + pool.Name + " is broken"
}

// recordWaitReasonIfManyNodesDown is like recordWaitReasonIfBusy, for an outage of more than a third
// of the nodes. Those are likely to return, and copying all their data would overload the others.
func (p *planner) recordWaitReasonIfManyNodesDown(trigger string) bool {
	down, all := len(p.Telemetry.DownFor), p.Telemetry.Nodes
	if all == 0 || 3*down <= all || p.view.SpareCopies(p.share) < 0 || p.view.CountWorkingCopies(p.share) <= 1 {
		return false
	}
	p.setWaitReason(trigger, "too many nodes are down",
		fmt.Sprintf("%d of %d nodes are down, so only volumes and shares whose hosts wait or that have one copy are repaired; start or remove the nodes", down, all))
	return true
}

// planSurplusRemoval plans to remove a replica that a rebuild had to retain, once it is known to
// have no unique data.
func (p *planner) planSurplusRemoval() {
	if p.view.SurplusStandby(p.share) != nil {
		p.addStep(AdvanceMove, &fsm.AdvanceMove{Node: p.Node, Share: p.share.ID, Move: p.view.Move(p.share.ID).ID})
	}
}
