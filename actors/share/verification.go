package share

import (
	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// verifiesFirst reports whether a move must verify the data before it discards a replica.
func (p *planner) verifiesFirst() bool {
	return p.CanVerify && p.view.CommandVersion() >= fsm.VerificationVersion
}

// planVerification starts the scrub that a removal or retype waits for, and completes those whose
// verification has ended. A comparison is not planned here, because the standby's node runs it.
func (p *planner) planVerification() {
	if !isAvailableAndNotRecycled(p.share) {
		return
	}
	if p.view.HasVerification(p.share.ID) {
		p.replanAfter(movePollInterval) // A replica can become lost without a change of its row.
	}
	if p.view.NeedsScrub(p.share) {
		p.addStep(Scrub, &fsm.StartScrub{Node: p.Node, Share: p.share.ID, Task: cairn.TaskID(p.NewID())})
	}
	for _, task := range p.view.VerifiedTasks(p.share) {
		p.addStep(FinishVerification, &fsm.FinishVerification{Node: p.Node, Share: p.share.ID, Task: task.ID})
	}
}
