package share

import (
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/handover"
)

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
	ready := slices.DeleteFunc(handover.Standbys(p.view, p.share), func(s handover.Standby) bool {
		return !avoidsBrokenLink(p.view, s) || p.view.ServiceFailure(s.Row) != nil || p.view.Pool(s.Row.Pool).IsSlow()
	})
	task := p.view.Task(p.share.ID)
	wasTried := task != nil && task.Target() != "" && task.StartedAt > scrubbedAt
	if wasTried || len(ready) == 0 || p.share.Server != "" || p.view.Type(p.share.Type).Failover != cairn.FailoverAuto || !CanClientsFollow(p.view, p.share) {
		p.setWaitReason(trigger, "it is the primary", "it is the primary; an administrator must promote another replica first")
		return
	}
	p.addPromotion(HandOver, ready, trigger)
}
