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
	putRow(tx, tx.shares, &row)
}

// recordFailedPromotion records the promotion that has just ended, unless it has succeeded.
func (tx *Tx) recordFailedPromotion(id cairn.ShareID) {
	if task := tx.Task(id); task.IsFailedPromotion() {
		tx.recordRoleFailure(id, task.Target(), cairn.RoleNotTaken)
	}
}
