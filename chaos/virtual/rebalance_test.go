package virtual

import (
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// rebalance lets an operator start a rebalance. Pools are nearly empty, so most are of roles.
func (t *trouble) rebalance() {
	if p := t.leader(); p != nil {
		c := &fsm.StartRebalance{Task: cairn.TaskID(t.token()), Roles: t.chance(80), Total: int64(len(t.shares))}
		result, err := p.member.Apply(t.ctx, t.meta(), c)
		t.note("rebalance", "task %s, roles %v: %v %v", c.Task, c.Roles, err, result.Err)
	}
}

// checkRebalance: a rebalance ends by itself, whichever leaders died meanwhile.
func (t *trouble) checkRebalance() {
	t.wait("the rebalance has ended", scale*2*time.Minute, func() bool {
		t.revive()
		t.operate()
		p := t.leader()
		return p != nil && p.member.View().Rebalance() == nil && t.healthy()
	})
}
