package share

import (
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

const triggerStranded = "its share server is on another node"

// serverMoveCooldown is how long a drain waits after the move of a share server has failed.
const serverMoveCooldown = 5 * time.Minute

// planReunion plans to bring a share and its server together again. They can be apart after a
// failover that not all of the server's shares could follow.
func (p *planner) planReunion() {
	server := p.view.ShareServer(p.share.Server)
	if server == nil || !p.view.IsStranded(p.share) || server.Move.Running() {
		return
	}
	if p.share.IsOnVolume && p.planServerReunion(server) {
		return
	}
	from, to := p.view.Replica(p.share.Active), p.view.ReplicaOn(p.share, server.Node)
	promote := func(r *cairn.Replica) {
		c := &fsm.PromoteShare{Share: r.Share, Replica: r.ID, Task: cairn.TaskID(p.NewID())}
		p.Steps = append(p.Steps, Step{Action: Reunite, Command: c, Trigger: triggerStranded})
	}
	switch sibling := p.siblingStandbyOn(server, from.Node); {
	case p.view.Node(from.Node).State != cairn.NodeUp || p.recordWaitReasonIfBusy(triggerStranded):
	case p.recordWaitReasonIfReturnIsTooSoon(to):
	case to != nil && to.State == cairn.ReplicaInSync && p.view.CheckPoolCanExport(to) == nil:
		promote(to)
	case to == nil:
		p.planMoveOffNode(Reunite, from, triggerStranded)
	case !p.share.IsOnVolume && p.view.CheckPoolCanExport(to) != nil && sibling != nil:
		promote(sibling) // The share cannot go to the server, so the server comes to the share.
	default:
		p.setWaitReason(triggerStranded, "no replica can take over", fmt.Sprintf("its replica on node %s cannot take over yet", p.view.Node(server.Node).Name))
	}
}

// siblingStandbyOn returns a standby on the node of a share that is active on the server's node.
func (p *planner) siblingStandbyOn(server *cairn.ShareServer, node cairn.NodeID) *cairn.Replica {
	for sibling := range p.view.LiveSharesOfServer(server) {
		if !p.view.IsStranded(sibling) {
			return p.view.ReplicaOn(sibling, node)
		}
	}
	return nil
}

// planServerDrain plans to move the share's server with all its shares, so that they keep their
// addresses. Only the plan of the server's first share on that node has the step.
func (p *planner) planServerDrain() {
	server := p.view.ShareServer(p.share.Server)
	cooldown := time.Unix(0, server.Move.EndedAt).Add(serverMoveCooldown).Sub(p.Now)
	switch {
	case server.Move.Running():
		step, _ := p.view.ServerMoveStep(server)
		p.setWaitReason(triggerDraining, "", fmt.Sprintf("it is moving with share server %s: %s", server.Name, step))
	case server.Move.State != cairn.TaskSucceeded && cooldown > 0:
		p.setWaitReason(triggerDraining, "a share server was not moved",
			fmt.Sprintf("share server %s was not moved; the next attempt is in %s", server.Name, cooldown.Round(time.Second)))
	case p.firstShareWithServer(server) != p.share.ID:
		p.setWaitReason(triggerDraining, "", "it moves with share server "+server.Name)
	case !p.recordWaitReasonIfBusy(triggerDraining):
		p.Steps = append(p.Steps, Step{Action: Evacuate, Command: &fsm.MoveShareServer{ID: server.ID}, Trigger: triggerDraining})
	}
}

func (p *planner) firstShareWithServer(server *cairn.ShareServer) cairn.ShareID {
	for s := range p.view.LiveSharesOfServer(server) {
		if !p.view.IsStranded(s) {
			return s.ID
		}
	}
	return ""
}
