package virtual

import (
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
)

// rebalance lets an operator start a rebalance of roles, if they are uneven. The pools are always even.
func (t *trouble) rebalance() {
	p := t.leader()
	if p == nil {
		return
	}
	if plan := placement.Roles(p.member.View()); len(plan) > 0 {
		c := &fsm.StartRebalance{Task: cairn.TaskID(t.token()), Roles: true, Total: int64(len(plan))}
		result, err := p.member.Apply(t.ctx, t.meta(), c)
		t.note("rebalance", "task %s of %d promotions: %v %v", c.Task, c.Total, err, result.Err)
	}
}

// checkRebalance: a rebalance ends by itself, whichever leaders died meanwhile. Then
// another one runs without faults.
func (t *trouble) checkRebalance() {
	t.awaitRebalance()
	if t.chance(30) {
		t.rebalance()
		t.awaitRebalance()
	}
}

func (t *trouble) awaitRebalance() {
	t.wait("the rebalance has ended", scale*2*time.Minute, func() bool {
		t.revive()
		t.operate()
		p := t.leader()
		return p != nil && p.member.View().Rebalance() == nil && t.healthy()
	})
}
