package fsm

import "github.com/cairn-storage/cairn"

// rebalance is a command of a rebalance for the random histories.
func (h *history) rebalance() Command {
	r, share := h.a.View().Rebalance(), h.a.View().Share(h.share())
	switch {
	case r == nil || h.chance(10):
		return &StartRebalance{Task: cairn.TaskID(h.id("t")), Roles: h.chance(50), Total: 2}
	case share == nil || h.chance(20):
		return &FinishRebalance{Task: r.Task.ID}
	}
	c := &AdvanceRebalance{
		Task: r.Task.ID, Handled: r.Handled, Share: share.ID, Part: cairn.TaskID(h.id("t")),
		To: Placement{cairn.ReplicaID(h.id("r")), h.pool()}, Skip: h.pick("", "", "", "busy"),
	}
	for row := range h.a.View().ReplicasOf(share.ID) {
		if c.Replica == "" || h.chance(50) {
			c.Replica = row.ID
		}
	}
	return c
}
