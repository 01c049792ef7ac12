package share

import (
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// planReunion plans to bring a share and its server together again. They can be apart after a
// failover that not all of the server's shares could follow.
func (p *planner) planReunion() {
	server := p.view.ShareServer(p.share.Server)
	if server == nil || !p.view.IsStranded(p.share) || server.Move.Running() {
		return
	}
	from := p.view.Replica(p.share.Active)
	step, movesServer := p.roles().MoveServerToShare(p.share)
	if !movesServer {
		if p.view.Node(from.Node).State != cairn.NodeUp || p.recordWaitReasonIfBusy(policy.TriggerStranded) {
			return
		}
		step = p.roles().MoveShareToServer(p.share)
	}
	switch {
	case step.MoveServer != nil:
		p.Steps = append(p.Steps, Step{Action: Reunite, Command: step.MoveServer, Trigger: step.Trigger})
	case step.NeedsCopy:
		p.planMoveOffNode(Reunite, from, step.Trigger)
	default:
		p.addPromotion(Reunite, step.Choice)
	}
}

// planServerDrain plans to move the share's server with all its shares, so that they keep their
// addresses. Only the plan of the server's first share on that node has the step.
func (p *planner) planServerDrain() {
	server := p.view.ShareServer(p.share.Server)
	cooldown := time.Unix(0, server.Move.EndedAt).Add(policy.BudgetWindow).Sub(p.Now)
	switch {
	case server.Move.Running():
		step, _ := p.view.ServerMoveStep(server)
		p.setWaitReason(triggerDraining, "", fmt.Sprintf("it is moving with share server %s: %s", server.Name, step))
	case server.Move.State != cairn.TaskSucceeded && cooldown > 0:
		p.setWaitReason(triggerDraining, "a share server was not moved",
			fmt.Sprintf("share server %s was not moved; the next attempt is in %s", server.Name, cooldown.Round(time.Second)))
	case policy.FirstShareOfServer(p.view, server) != p.share.ID:
		p.setWaitReason(triggerDraining, "", "it moves with share server "+server.Name)
	case !p.recordWaitReasonIfBusy(triggerDraining):
		p.Steps = append(p.Steps, Step{Action: Evacuate, Command: &fsm.MoveShareServer{ID: server.ID}, Trigger: triggerDraining})
	}
}
