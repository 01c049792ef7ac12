package share

import (
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// FindFullReplica returns the replica to move if a synchronous volume waits for space, or nil.
func FindFullReplica(view *fsm.View, s *cairn.Share) *cairn.Replica {
	return policy.FindFullReplica(view, s)
}

// planRepair turns the policy's repairs into commands.
func (p *planner) planRepair() {
	t := p.Telemetry
	outages := policy.Outages{Nodes: t.Nodes, DownFor: t.DownFor, LostFor: t.LostFor, FullFor: t.FullFor, FailingFor: t.FailingFor}
	plan := policy.PlanRepair(p.view, p.share, outages, p.Now)
	p.recordDelay(plan.Trigger, plan.Delay)
	for _, r := range plan.Repairs {
		switch r.Kind {
		case policy.AddStandby:
			p.addStandby(r)
		case policy.RebuildStandby:
			p.addMove(Rebuild, r.Replica, r.Trigger)
		case policy.LeaveFullPool:
			p.addMove(LeaveFullPool, r.Replica, r.Trigger)
		case policy.MoveReplica:
			p.addMove(Replace, r.Replica, r.Trigger)
		case policy.CancelMove:
			p.Steps = append(p.Steps, Step{Action: AbandonMove, Trigger: r.Trigger, Command: &fsm.StopTask{Share: p.share.ID, Task: p.view.Move(p.share.ID).ID}})
		case policy.ForgetReplica:
			p.Steps = append(p.Steps, Step{Action: Forget, Trigger: r.Trigger, Command: &fsm.RemoveReplica{Replica: r.Replica.ID, Force: true}})
		case policy.DemotePrimary:
			p.planDamageHandover(r.Trigger, p.view.MirrorSet(p.share.ID).Scrub.Last.EndedAt)
		}
	}
}

// addStandby plans a standby that is retained if it fails, or it would be created again and again.
func (p *planner) addStandby(r policy.Repair) {
	c := &fsm.AddReplica{Share: p.share.ID, Replica: fsm.Placement{ID: cairn.ReplicaID(p.NewID())}, IsRepair: r.Replica == nil, IsAsync: r.IsAsync, RetainOnFailure: true}
	if r.Replica != nil {
		c.Replaces = r.Replica.ID
	}
	p.Steps = append(p.Steps, Step{Action: Replenish, Trigger: r.Trigger, Command: c})
}

func (p *planner) addMove(action Action, from *cairn.Replica, trigger string) {
	p.Steps = append(p.Steps, Step{Action: action, Trigger: trigger, Command: &fsm.MoveShare{
		Share: p.share.ID, Task: cairn.TaskID(p.NewID()), From: from.ID, To: fsm.Placement{ID: cairn.ReplicaID(p.NewID())}, Lost: action == Rebuild,
	}})
}

// recordDelay reports whether there is a delay, and if so records it as the wait reason.
func (p *planner) recordDelay(trigger string, d policy.Delay) bool {
	if d.Exists() {
		p.setWaitReason(trigger, d.Cause, d.Text)
	}
	return d.Exists()
}

// planSurplusRemoval plans to remove a replica that a rebuild had to retain, once it is known to
// have no unique data.
func (p *planner) planSurplusRemoval() {
	if r := p.view.SurplusStandby(p.share); r != nil && p.view.CheckVerified(p.share, r) == nil {
		p.addStep(AdvanceMove, &fsm.AdvanceMove{Node: p.Node, Share: p.share.ID, Move: p.view.Move(p.share.ID).ID, VerifiesFirst: p.verifiesFirst()})
	}
}

// thirdReplicaPoll is how often a removal that waits is planned again. No change wakes the actor.
const thirdReplicaPoll = 5 * time.Second

// planThirdReplicaRemoval lets a cluster of three become a pair. The leader does not plan this, because
// it cannot have the other replicas confirm their data.
func (p *planner) planThirdReplicaRemoval() {
	third := p.view.RetiringThirdReplica(p.share)
	if third == nil {
		return
	}
	p.replanAfter(thirdReplicaPoll)
	if !policy.ThirdReplicaDelay(p.view, third).Exists() && !p.view.HasOnlyCopyOfDivergedSnapshot(third) {
		p.addStep(RemoveThird, &fsm.AdvanceMove{Node: p.Node, Share: p.share.ID})
	}
}
