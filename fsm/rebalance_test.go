package fsm

import "github.com/cairn-storage/cairn"

// randomRebalanceCommand returns a command that starts, advances or finishes a rebalance.
func (h *history) randomRebalanceCommand() Command {
	r, share := h.a.View().Rebalance(), h.a.View().Share(h.randomShare())
	switch {
	case r == nil || h.withProbability(10):
		return &StartRebalance{Task: cairn.TaskID(h.uniqueID("t")), Roles: h.withProbability(50), Total: 2}
	case share == nil || h.withProbability(20):
		return &FinishRebalance{Task: r.Task.ID}
	}
	c := &AdvanceRebalance{
		Task: r.Task.ID, Handled: r.Handled, Share: share.ID, Part: cairn.TaskID(h.uniqueID("t")),
		To: Placement{cairn.ReplicaID(h.uniqueID("r")), h.randomPool()}, Skip: h.pickOne("", "", "", "busy"),
	}
	for row := range h.a.View().ReplicasOf(share.ID) {
		if c.Replica == "" || h.withProbability(50) {
			c.Replica = row.ID
		}
	}
	return c
}
