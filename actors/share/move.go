package share

import (
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// movePollInterval is how often a waiting move is rechecked. Some waits end without a change to the
// share's rows, such as the wait for another share that is being created from its snapshot.
const movePollInterval = time.Minute

// siblingPollInterval is shorter, because every retirement of a share server's standbys has that wait.
const siblingPollInterval = 5 * time.Second

// HasRunningMove reports whether the share has a running move and the given node is responsible for
// advancing it.
func HasRunningMove(v *fsm.View, s *cairn.Share, node cairn.NodeID) bool {
	return isActiveOn(v, s, node) && isAvailableAndNotRecycled(s) && v.Move(s.ID).Running()
}

// planMove plans the next step of a running move once the replicated state allows it.
func (p *planner) planMove() {
	if !HasRunningMove(p.view, p.share, p.Node) {
		return
	}
	move := p.view.Move(p.share.ID)
	cooldown := time.Unix(0, p.view.MoveCooldownEnd(move)).Sub(p.Now)
	switch {
	case p.view.AwaitedSibling(move) != nil:
		p.replanAfter(siblingPollInterval)
	case p.view.CheckMoveCanAdvance(move) != nil:
		p.replanAfter(movePollInterval)
	case cooldown > 0 && p.view.StepOf(move) == fsm.MovePromotes:
		p.replanAfter(cooldown)
	default:
		p.addStep(AdvanceMove, &fsm.AdvanceMove{Node: p.Node, Share: move.Share, Move: move.ID, Promotion: cairn.TaskID(p.NewID()), VerifiesFirst: p.verifiesFirst()})
	}
}
