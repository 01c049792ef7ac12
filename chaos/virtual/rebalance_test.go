package virtual

import (
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
)

// startRebalance starts a rebalance of active roles if they are uneven. Pool usage is always even
// in this simulation.
func (t *nemesis) startRebalance() {
	p := t.findLeader()
	if p == nil {
		return
	}
	if plan := placement.BalanceRoles(p.member.View()); len(plan) > 0 {
		c := &fsm.StartRebalance{Task: cairn.TaskID(t.newToken()), Roles: true, Total: int64(len(plan))}
		result, err := p.member.Apply(t.ctx, t.newCommandMeta(), c)
		t.logEvent("rebalance", "task %s of %d promotions: %v %v", c.Task, c.Total, err, result.Err)
	}
}

// checkRebalanceFinishes checks that a running rebalance finishes despite leader changes. Sometimes
// it then runs another one without faults.
func (t *nemesis) checkRebalanceFinishes() {
	t.awaitRebalance()
	if t.withProbability(30) {
		t.startRebalance()
		t.awaitRebalance()
	}
}

func (t *nemesis) awaitRebalance() {
	t.waitFor("the rebalance has ended", scale*2*time.Minute, func() bool {
		t.restartFailedProcesses()
		t.deleteBlockingDivergedSnapshots()
		p := t.findLeader()
		return p != nil && p.member.View().Rebalance() == nil && t.isHealthy()
	})
}
