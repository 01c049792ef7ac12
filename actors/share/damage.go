package share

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
