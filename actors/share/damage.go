package share

import "time"

// planDamageRebuild plans to replace a replica that cannot repair its snapshots. That one stays a member
// until its replacement is in sync. Each scrub leads to one attempt, so an operator can cancel it.
func (p *planner) planDamageRebuild() {
	damaged, after := p.view.DamagedReplica(p.share), p.view.RebuildAfter(p.view.Type(p.share.Type))
	if damaged == nil || after == 0 {
		return
	}
	scrubbedAt, move := p.view.MirrorSet(p.share.ID).Scrub.Last.EndedAt, p.view.Move(p.share.ID)
	trigger := "its replica in pool " + p.view.Node(damaged.Node).Name + "/" + p.view.Pool(damaged.Pool).Name + " has damaged snapshots"
	switch {
	case p.Now.Sub(time.Unix(0, scrubbedAt)) < after:
	case move.Running():
		p.planMoveOffNode(Rebuild, damaged, trigger) // This only records the wait reason.
	case move != nil && move.From == damaged.ID && move.StartedAt > scrubbedAt:
		p.setWaitReason(trigger, "its move has failed", "its rebuild has not succeeded, and is repeated after the next scrub")
	case p.isInMaintenance(damaged):
		p.setWaitReason(trigger, "", "the node is in maintenance")
	case p.recordWaitReasonIfManyNodesDown(trigger), p.recordWaitReasonIfBusy(trigger):
	case damaged.ID == p.share.Active:
		p.planDamageHandover(trigger, scrubbedAt)
	default:
		p.planMoveOffNode(Rebuild, damaged, trigger)
	}
}

// planDamageHandover plans to make a damaged primary a mirror, so that a good replica is the source.
func (p *planner) planDamageHandover(trigger string, scrubbedAt int64) {
	task, c := p.view.Task(p.share.ID), p.roles().LeaveDamagedPrimary(p.share)
	if wasTried := task != nil && task.Target() != "" && task.StartedAt > scrubbedAt; wasTried || c.To == nil {
		p.setWaitReason(trigger, "it is the primary", "it is the primary; an administrator must promote another replica first")
		return
	}
	c.Trigger = trigger
	p.addPromotion(HandOver, c)
}
