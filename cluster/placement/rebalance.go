package placement

import (
	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Change is one step of a rebalance plan. Either a replica moves between two pools, or the standby
// in To takes over from the active replica in From.
type Change struct {
	Share    *cairn.Share
	Replica  cairn.ReplicaID
	From, To cairn.PoolID
}

// Rebalance returns the plan of BalanceRoles if roles is true, and that of Balance otherwise.
func Rebalance(v *fsm.View, free func(cairn.PoolID) int64, roles bool) (plan []Change) {
	if roles {
		for _, turn := range BalanceRoles(v) {
			plan = append(plan, Change{turn.Share, turn.To.ID, turn.From.Pool, turn.To.Pool})
		}
		return plan
	}
	for _, shift := range Balance(v, Candidates(v, free)) {
		plan = append(plan, Change{shift.Share, shift.From.ID, shift.From.Pool, shift.To})
	}
	return plan
}
