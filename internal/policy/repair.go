package policy

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// RepairKind is what a repair does.
type RepairKind string

// The kinds of repair. DESIGN.md says when each is due.
const (
	AddStandby     RepairKind = "add"       // adds a missing standby, or replaces a lost one beside a move
	RebuildStandby RepairKind = "rebuild"   // replaces a lost or damaged standby, and may retain it
	LeaveFullPool  RepairKind = "leave"     // moves a replica whose pool holds writes back
	MoveReplica    RepairKind = "move"      // moves a replica that works
	CancelMove     RepairKind = "cancel"    // cancels the share's move
	ForgetReplica  RepairKind = "forget"    // removes the record of a standby that its pool cannot delete
	DemotePrimary  RepairKind = "hand over" // makes a damaged primary a mirror, which can be rebuilt
)

// Repair is one step towards the desired number of working replicas. Placement chooses its pool.
type Repair struct {
	Kind    RepairKind
	Replica *cairn.Replica // the replica to replace; nil if one is missing
	IsAsync bool           // the missing replica is an asynchronous standby of a synchronous volume
	Trigger string         // why it is needed, such as "it lacks a replica"
}

// RepairPlan is the result of PlanRepair.
type RepairPlan struct {
	// Repairs has alternatives: the second applies only if the first cannot start, as for lack of a pool.
	Repairs []Repair
	// Delay is why the first repair that is needed must wait, and Trigger why it is needed.
	Delay   Delay
	Trigger string
}

// PlanRepair decides which replica of a share is added or replaced next, or why that waits.
func PlanRepair(view *fsm.View, s *cairn.Share, o Outages, now time.Time) RepairPlan {
	p := repairPlanner{Outages: o, view: view, share: s, now: now, margin: MarginOf(view, s), move: view.Move(s.ID)}
	if view.IsLost(view.Replica(s.Active)) {
		return p.RepairPlan // There is no source to copy from.
	}
	if r := p.onlyMirrorToVerifyPrimary(); r != nil {
		p.mustWait(describeLoss(view, r), Delay{"the primary may be outdated",
			"the primary has restarted since, perhaps from an older image of its disk; bring that replica back, or add one to continue with the primary's data"})
		return p.RepairPlan
	}
	if stuck := p.replicasThat(func(r *cairn.Replica) bool { return mustForget(view, r) }); len(stuck) > 0 {
		p.plan(Repair{Kind: ForgetReplica, Replica: stuck[0], Trigger: describePool(view, stuck[0], "has failed, and is being retired")})
		return p.RepairPlan
	}
	lost := p.replicasThat(func(r *cairn.Replica) bool { return o.isOverdue(view, s, r) })
	if p.move.Running() && p.planCancellation(lost) {
		return p.RepairPlan
	}
	p.planReplenishment(lost)
	p.planMove() // The other repairs may wait for a pool forever.
	if len(p.Repairs) == 0 {
		p.planDamageRebuild()
		p.explainWaitingClients()
	}
	return p.RepairPlan
}

// repairPlanner holds the arguments and the result of one call of PlanRepair.
type repairPlanner struct {
	Outages
	RepairPlan
	view   *fsm.View
	share  *cairn.Share
	now    time.Time
	margin Margin
	move   *cairn.Move
}

// mustWait reports whether there is a delay, and records the plan's first one.
func (p *repairPlanner) mustWait(trigger string, delays ...Delay) bool {
	delay := cmp.Or(delays...)
	if delay.Exists() && !p.Delay.Exists() {
		p.Delay, p.Trigger = delay, trigger
	}
	return delay.Exists()
}

// plan adds a repair, unless there is a delay.
func (p *repairPlanner) plan(r Repair, delays ...Delay) {
	if !p.mustWait(r.Trigger, delays...) {
		p.Repairs = append(p.Repairs, r)
	}
}

func (p *repairPlanner) moveDelay(from *cairn.Replica) Delay {
	return MoveDelay(p.view, from, true, p.now)
}

func (p *repairPlanner) isInMaintenance(r *cairn.Replica) bool {
	return maintenanceDelay(p.view, r).Exists()
}

func (p *repairPlanner) replicasThat(match func(*cairn.Replica) bool) []*cairn.Replica {
	return slices.DeleteFunc(slices.Collect(p.view.ReplicasOf(p.share.ID)), func(r *cairn.Replica) bool { return !match(r) })
}

func containsReplica(all []*cairn.Replica, id cairn.ReplicaID) bool {
	return slices.ContainsFunc(all, func(r *cairn.Replica) bool { return r.ID == id })
}

// onlyMirrorToVerifyPrimary returns a lost mirror that may have newer writes than the primary, if
// hosts wait and no other mirror can tell. A new mirror would let them read the older data.
func (p *repairPlanner) onlyMirrorToVerifyPrimary() *cairn.Replica {
	set := p.view.MirrorSet(p.share.ID)
	if set == nil || set.MinCopies == 1 || p.margin.Copies > 1 {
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

// planCancellation plans to cancel the running move if it is needless or its target is lost, and
// reports whether it did. An operator's move is cancelled only if it is in the way of a repair.
func (p *repairPlanner) planCancellation(lost []*cairn.Replica) bool {
	from, to := p.view.Replica(p.move.From), p.view.Replica(p.move.To)
	isInTheWay := p.move.Lost || len(lost) > 1 || FindFullReplica(p.view, p.share) != nil || p.isDueToMove(from) ||
		p.share.LacksReplicasSince != 0 && p.view.IsMovingAcrossDrivers(p.share)
	switch {
	case !p.view.CanAbandonMove(p.move):
	case p.holdsUpEvacuation(p.view, p.share, to) && !p.isInMaintenance(to):
		p.plan(Repair{Kind: CancelMove, Replica: to, Trigger: describeLoss(p.view, to)})
	case p.share.DesiredReplicas == 0:
	case containsReplica(lost, to.ID) && isInTheWay && !p.isInMaintenance(to):
		p.plan(Repair{Kind: CancelMove, Replica: to, Trigger: describeLoss(p.view, to)})
	case p.isRebuildNeedless(from):
		p.plan(Repair{Kind: CancelMove, Replica: to, Trigger: describePool(p.view, from, "is back")})
	}
	return len(p.Repairs) > 0
}

// isRebuildNeedless reports whether a mirror that is being rebuilt is in sync again before
// rebuild_after has passed, and all other replicas work. Only waiting hosts had justified the copy.
func (p *repairPlanner) isRebuildNeedless(from *cairn.Replica) bool {
	set := p.view.MirrorSet(p.share.ID)
	if !p.move.Lost || set == nil || len(set.Scrub.Damage) > 0 || from.State != cairn.ReplicaInSync || p.isDueToMove(from) {
		return false
	}
	return p.margin.Now >= p.margin.Desired && p.now.Sub(time.Unix(0, from.OutOfSyncAt)) < rebuildAfter(p.view, p.share)
}

// planReplenishment plans to replace one of the lost standbys, or else to add a missing one.
func (p *repairPlanner) planReplenishment(lost []*cairn.Replica) {
	desired, count := p.view.DesiredReplicas(p.share), p.view.CountReplicas(p.share)
	if p.move.Running() {
		lost = p.withoutReplicasOfMove(lost)
	}
	// An off-site standby may wait for its zone forever, so missing replicas come first.
	if count < desired && !p.view.LacksOnlyOffSiteStandbys(p.share) {
		lost = slices.DeleteFunc(lost, p.view.IsOffSite)
	}
	// A replica that was already replaced but had to be retained is not replaced again.
	if len(lost) > 0 && count-len(lost) < desired {
		p.planRebuild(lost, count-desired)
	}
	if count < desired && len(p.Repairs) == 0 {
		isAsync := int64(desired-count) <= p.share.MissingAsyncStandbys // Mirrors come first.
		p.plan(Repair{Kind: AddStandby, IsAsync: isAsync, Trigger: "it lacks a replica"}, TaskDelay(p.view, p.share, true), p.largeOutageDelay(p.margin))
	}
}

// withoutReplicasOfMove counts the two replicas of a move as one, which is lost only if both are.
func (p *repairPlanner) withoutReplicasOfMove(lost []*cairn.Replica) []*cairn.Replica {
	from, to := p.view.Replica(p.move.From), p.view.Replica(p.move.To)
	isTargetLost := containsReplica(lost, to.ID) && !p.isInMaintenance(to)
	if containsReplica(lost, from.ID) && !isTargetLost && len(lost) == 1 || len(lost) == 0 && p.move.Lost && p.view.IsLost(from) {
		p.mustWait(describeLoss(p.view, from), p.moveDelay(from))
	}
	return slices.DeleteFunc(lost, func(r *cairn.Replica) bool {
		return r.ID == from.ID && !isTargetLost || r.ID == to.ID && from.Want.Presence == cairn.Present
	})
}

// planRebuild plans to replace one of the lost standbys of a share that has surplus more replicas than
// it should.
func (p *repairPlanner) planRebuild(lost []*cairn.Replica, surplus int) {
	from := slices.MinFunc(lost, func(a, b *cairn.Replica) int { return p.rebuildRank(a) - p.rebuildRank(b) })
	trigger := describeLoss(p.view, from)
	// The replicas on nodes in maintenance are expected back, so they still count.
	others := slices.DeleteFunc(slices.Clone(lost), p.isInMaintenance)
	switch {
	case p.view.MoveDelaysRebuilds(p.share):
		p.mustWait(trigger, p.moveDelay(from))
	case len(others) <= max(surplus, 0):
		waiting := lost[slices.IndexFunc(lost, p.isInMaintenance)]
		p.mustWait(describeLoss(p.view, waiting), maintenanceDelay(p.view, waiting))
	case p.move.Running():
		p.plan(Repair{Kind: AddStandby, Replica: from, Trigger: trigger}, p.largeOutageDelay(p.margin), TaskDelay(p.view, p.share, true))
	default:
		p.plan(Repair{Kind: RebuildStandby, Replica: from, Trigger: trigger}, p.largeOutageDelay(p.margin), p.moveDelay(from))
	}
}

// rebuildRank is lowest for the lost standby whose replacement helps most.
func (p *repairPlanner) rebuildRank(r *cairn.Replica) int {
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

// isDueToMove reports whether a replica must leave its pool although it may work.
func (p *repairPlanner) isDueToMove(r *cairn.Replica) bool {
	return MustRetire(p.view, r) || p.keepsFailing(p.view, p.share, r) || isUnfitForLong(p.view, p.share, r, p.now)
}

// planMove plans an ordinary move, which removes the replica only if it is spare by then.
func (p *repairPlanner) planMove() {
	if from := p.overdueFullReplica(p.view, p.share); from != nil {
		p.plan(Repair{Kind: LeaveFullPool, Replica: from, Trigger: describePool(p.view, from, "is full")}, p.moveDelay(from))
		return
	}
	if third := p.view.RetiringThirdReplica(p.share); third != nil { // The share's actor removes it.
		p.mustWait(describePool(p.view, third, "is being retired"), ThirdReplicaDelay(p.view, third))
		return
	}
	// A replaced replica is about to be discarded, unless it has unique data, which cannot move.
	due := p.replicasThat(func(r *cairn.Replica) bool { return p.isDueToMove(r) && !p.view.IsLost(r) && !r.IsReplaced })
	if len(due) == 0 {
		return
	}
	from := due[max(0, slices.IndexFunc(due, func(r *cairn.Replica) bool { return MustRetire(p.view, r) }))]
	if MustRetire(p.view, from) {
		p.plan(Repair{Kind: MoveReplica, Replica: from, Trigger: describePool(p.view, from, "is being retired")}, p.moveDelay(from))
		return
	}
	trigger := describePool(p.view, from, "keeps failing")
	if isUnfitForLong(p.view, p.share, from, p.now) {
		trigger = "node " + p.view.Node(from.Node).Name + ", which has a replica, could not serve it"
	}
	p.plan(Repair{Kind: MoveReplica, Replica: from, Trigger: trigger}, maintenanceDelay(p.view, from), p.largeOutageDelay(p.margin), p.moveDelay(from))
}

// planDamageRebuild plans to replace a replica that cannot repair its snapshots. That one stays a member
// until its replacement is in sync. Each scrub leads to one attempt, so an operator can cancel it.
func (p *repairPlanner) planDamageRebuild() {
	damaged, after := p.view.DamagedReplica(p.share), rebuildAfter(p.view, p.share)
	if damaged == nil || after == 0 {
		return
	}
	scrubbedAt := p.view.MirrorSet(p.share.ID).Scrub.Last.EndedAt
	r := Repair{Kind: RebuildStandby, Replica: damaged, Trigger: "its replica in pool " + poolNameOf(p.view, damaged) + " has damaged snapshots"}
	delay := cmp.Or(maintenanceDelay(p.view, damaged), p.largeOutageDelay(p.margin), TaskDelay(p.view, p.share, true))
	switch {
	case p.now.Sub(time.Unix(0, scrubbedAt)) < after:
	case p.move.Running():
		p.mustWait(r.Trigger, p.moveDelay(damaged))
	case p.move != nil && p.move.From == damaged.ID && p.move.StartedAt > scrubbedAt:
		p.mustWait(r.Trigger, Delay{"its move has failed", "its rebuild has not succeeded, and is repeated after the next scrub"})
	case damaged.ID == p.share.Active:
		r.Kind = DemotePrimary
		p.plan(r, delay)
	default:
		p.plan(r, delay, p.moveDelay(damaged))
	}
}

// explainWaitingClients records why no mirror is rebuilt yet for clients that need one.
func (p *repairPlanner) explainWaitingClients() {
	lost := p.replicasThat(func(r *cairn.Replica) bool { return !r.IsAsync && r.Want.Presence == cairn.Present && p.view.IsLost(r) })
	if p.margin.Expected >= 0 || len(lost) == 0 {
		return
	}
	r := slices.MinFunc(lost, func(a, b *cairn.Replica) int { return p.rebuildRank(a) - p.rebuildRank(b) })
	delay := Delay{"rebuilds are off", "its type has rebuild_after=off; bring that replica back, or add one"}
	if after := rebuildDelay(p.view, p.share, r); after > 0 {
		delay = Delay{"", fmt.Sprintf("a new mirror is built unless that one returns within %s", max(after-p.lostFor(r), time.Second).Round(time.Second))}
	}
	p.mustWait(describeLoss(p.view, r), maintenanceDelay(p.view, r), delay)
}
