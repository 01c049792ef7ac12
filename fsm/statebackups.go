package fsm

import (
	"cmp"
	"slices"

	"github.com/cairn-storage/cairn"
)

// stateBackupsVersion is the command version from which a cluster saves its state in a repository.
const stateBackupsVersion = 10

// PlanStateBackups sets the schedule by which the cluster saves its state, and makes a backup due.
// The zero plan ends the backups.
type PlanStateBackups struct {
	Plan cairn.BackupPlan
	Salt string `since:"11"` // changes the passphrase, unless it is empty
}

// RecordStateBackup records that the leader has saved the state. RequestedAt is the value in that
// state, so that an older state does not satisfy a newer request.
type RecordStateBackup struct{ RequestedAt int64 }

// SetOwnership records whether a restored cluster may change its repositories.
type SetOwnership struct{ IsConfirmed bool }

func (*PlanStateBackups) opCode() Op                { return OpPlanStateBackups }
func (*PlanStateBackups) idempotencyTarget() string { return "cluster" }

func (*RecordStateBackup) opCode() Op                { return OpRecordStateBackup }
func (*RecordStateBackup) idempotencyTarget() string { return "cluster" }

func (*SetOwnership) opCode() Op                { return OpSetOwnership }
func (*SetOwnership) idempotencyTarget() string { return "cluster" }

// StateBackups returns the schedule and the progress of the backups of the cluster's state.
func (v *View) StateBackups() cairn.StateBackups {
	if c := v.Cluster(); c != nil {
		return c.StateBackups
	}
	return cairn.StateBackups{}
}

// IsRestoreUnconfirmed reports whether the cluster was restored, and may only read its repositories.
func (v *View) IsRestoreUnconfirmed() bool {
	c := v.Cluster()
	return c != nil && c.UnconfirmedSince != 0
}

func (tx *Tx) updateCluster(change func(*cairn.Cluster)) (string, error) {
	if tx.Cluster() == nil {
		return "", wrapf(cairn.ErrPrecondition, "the cluster has not been initialised")
	}
	row := *tx.Cluster()
	change(&row)
	putRow(tx, tx.clusters, &row)
	return string(row.ID), nil
}

func (tx *Tx) requestStateBackup(row *cairn.Cluster, plan cairn.BackupPlan) {
	old := row.StateBackups
	row.StateBackups = cairn.StateBackups{Plan: plan, RequestedAt: max(tx.meta.At, old.RequestedAt+1), Salt: old.Salt}
}

// RepositorySecretsVersion is the command version from which a repository can be append-only or on
// a REST server, and can get a new password.
const RepositorySecretsVersion = 11

// saveStateWithNewSecrets follows a change of a repository's secrets, which a rebuild takes from
// the saved state.
func (tx *Tx) saveStateWithNewSecrets() {
	if plan := tx.StateBackups().Plan; plan.When != "" && tx.hasVersion(RepositorySecretsVersion) {
		row := *tx.Cluster()
		tx.requestStateBackup(&row, plan)
		putRow(tx, tx.clusters, &row)
	}
}

func (c *PlanStateBackups) apply(tx *Tx) (string, error) {
	if err := cmp.Or(tx.checkInheritedBackupPlan(c.Plan), checkText("salt", c.Salt, maxMetadataKey, false)); err != nil {
		return "", err
	}
	// Any node can become the leader, so a section in the files of some nodes is not enough.
	if name := c.Plan.Repository; c.Plan.When != "" && tx.Setting(cairn.RepositorySection(name)) == nil {
		return "", wrapf(cairn.ErrNotFound, "repository %s: is not set for the whole cluster; add it first", name)
	}
	// The caller waits for the new backup, and must not take an earlier failure for its result.
	for _, n := range slices.Collect(tx.Nodes()) {
		removeRow(tx, tx.failures, loopFailureKey(n.ID, cairn.LoopID{Loop: cairn.LoopStateBackup}))
	}
	return tx.updateCluster(func(row *cairn.Cluster) {
		tx.emitBackupPlanEvent("", clusterRef(row), row.StateBackups.Plan, c.Plan)
		tx.requestStateBackup(row, c.Plan)
		if c.Salt != "" {
			row.StateBackups.Salt = c.Salt
			tx.emitEvent("cluster.passphrase", "", clusterRef(row), row.Name)
		}
	})
}

func (c *RecordStateBackup) apply(tx *Tx) (string, error) {
	return tx.updateCluster(func(row *cairn.Cluster) {
		if row.StateBackups.RequestedAt == c.RequestedAt {
			row.StateBackups.SavedAt = tx.meta.At
		}
	})
}

func (c *SetOwnership) apply(tx *Tx) (string, error) {
	return tx.updateCluster(func(row *cairn.Cluster) {
		switch {
		case !c.IsConfirmed:
			row.UnconfirmedSince = max(tx.meta.At, 1)
		case row.UnconfirmedSince != 0:
			row.UnconfirmedSince = 0
			tx.requestStateBackup(row, row.StateBackups.Plan)
			tx.emitEvent("cluster.confirmed", "", clusterRef(row), row.Name)
		}
	})
}

func (v *View) ownershipConditions() []cairn.Condition {
	if !v.IsRestoreUnconfirmed() {
		return nil
	}
	return []cairn.Condition{{
		Resource: clusterRef(v.Cluster()), Health: cairn.HealthAtRisk, Reason: cairn.ReasonUnconfirmed, Since: v.Cluster().UnconfirmedSince,
		Message: "it was restored, and creates no backups until an administrator confirms that it owns its repositories; " +
			"credentials and access rules that were revoked after its state was saved are valid again",
	}}
}
