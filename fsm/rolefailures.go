package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// RoleFailuresVersion is the command version from which shares record their role failures, and pools
// the loss of a feature. No command reads either.
const RoleFailuresVersion = 10

// maxRoleFailures is more than the policy's delays allow within the window of its budget.
const maxRoleFailures = 6

func (tx *Tx) recordRoleFailure(id cairn.ShareID, replica cairn.ReplicaID, kind cairn.RoleFailureKind) {
	if !tx.hasVersion(RoleFailuresVersion) {
		return
	}
	row := *tx.Share(id)
	retained := row.RoleFailures[max(0, len(row.RoleFailures)+1-maxRoleFailures):]
	row.RoleFailures = append(slices.Clone(retained), cairn.RoleFailure{Replica: replica, Kind: kind, At: tx.meta.At})
	row.IsDisplaced = row.IsDisplaced || kind != cairn.RoleNotTaken && tx.canBeDisplaced(&row)
	putRow(tx, tx.shares, &row)
}

// DisplacementVersion is the command version from which synchronous volumes record that they are
// displaced, and the leader rebalances their roles without a request.
const DisplacementVersion = 11

// canBeDisplaced omits the file shares that the leader never returns.
func (v *View) canBeDisplaced(s *cairn.Share) bool {
	return v.hasVersion(DisplacementVersion) && v.MirrorSet(s.ID) != nil && (s.IsVolume() || v.Type(s.Type).Failover != cairn.FailoverAuto)
}

func (tx *Tx) setDisplaced(id cairn.ShareID, isDisplaced bool) {
	row := *tx.Share(id)
	if isDisplaced = isDisplaced && tx.canBeDisplaced(&row); isDisplaced != row.IsDisplaced {
		row.IsDisplaced = isDisplaced
		putRow(tx, tx.shares, &row)
	}
}

// recordFailedPromotion records the promotion that has just ended, unless it has succeeded.
func (tx *Tx) recordFailedPromotion(id cairn.ShareID) {
	if task := tx.Task(id); task.IsFailedPromotion() {
		tx.recordRoleFailure(id, task.Target(), cairn.RoleNotTaken)
	}
}
