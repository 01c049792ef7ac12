package share

import (
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// moveRecheck is for what a move waits for and no change of the share tells of, such as another share that is being made from its snapshot.
const moveRecheck = time.Minute

// Moves reports whether the node takes the steps of a move of the share.
func Moves(v *fsm.View, s *cairn.Share, node cairn.NodeID) bool {
	return isHome(v, s, node) && isLive(s) && v.Move(s.ID).Running()
}

// planMove advances a running move when the rows allow its next step.
func (p *planner) planMove() {
	if !Moves(p.view, p.share, p.Node) {
		return
	}
	move := p.view.Move(p.share.ID)
	cooldown := time.Unix(0, p.view.MoveRests(move)).Sub(p.Now)
	switch {
	case p.view.MoveWaits(move) != nil:
		p.planAgain(moveRecheck)
	case cooldown > 0 && p.view.StepOf(move) == fsm.MovePromotes:
		p.planAgain(cooldown)
	default:
		p.propose(AdvanceMove, &fsm.AdvanceMove{Node: p.Node, Share: move.Share, Move: move.ID, Promotion: cairn.TaskID(p.NewID())})
	}
}
