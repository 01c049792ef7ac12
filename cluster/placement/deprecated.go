package placement

import (
	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Deprecated: Use [SimulateNodeLoss].
func Lose(v *fsm.View, nodes []cairn.NodeID, candidates []Candidate) (losses []Loss) {
	return SimulateNodeLoss(v, nodes, candidates)
}

// Deprecated: Use [RoleChange].
type Turn = RoleChange

// Deprecated: Use [BalanceRoles].
func Roles(v *fsm.View) []RoleChange { return BalanceRoles(v) }

// Deprecated: Use [IncompatibilityReason].
func Unfit(req Request, c Candidate) (string, error) { return IncompatibilityReason(req, c) }

// Deprecated: Use [Loss.SurvivesWithoutOperator].
func (l *Loss) Automatic(v *fsm.View) bool { return l.SurvivesWithoutOperator(v) }

// Deprecated: Use [PlanMirrorsForRetype].
func PlaceMirrorsForRetype(v *fsm.View, share *cairn.Share, t *cairn.ShareType, requested int, candidates []Candidate) (pools []cairn.PoolID, err error) {
	pools, _, err = PlanMirrorsForRetype(v, share, t, requested, candidates)
	return pools, err
}
