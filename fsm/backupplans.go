package fsm

import "github.com/cairn-storage/cairn"

// PlanBackups sets the schedule and repository of a share's backups. The zero plan stops them. Only
// the repository records which backups exist, and therefore when the next one is due.
type PlanBackups struct {
	Share cairn.ShareID
	Plan  cairn.BackupPlan
}

func (*PlanBackups) opCode() Op                  { return OpPlanBackups }
func (c *PlanBackups) idempotencyTarget() string { return "share/" + string(c.Share) }

func (c *PlanBackups) apply(tx *Tx) (string, error) {
	plan := c.Plan
	if err := checkSchedule(cairn.Schedule{When: plan.When, Keep: plan.Keep}); err != nil {
		return "", err
	}
	old := tx.Share(c.Share)
	switch {
	case (plan.When == "") != (plan.Repository == "") || plan.When == cairn.Never:
		return "", wrapf(cairn.ErrInvalid, "backups %q to %q: want both", plan.When, plan.Repository)
	case old == nil:
		return "", notFoundError(cairn.KindShare, c.Share)
	}
	if err := tx.checkCanChangeSettings(old); err != nil {
		return "", err
	}
	if err := checkText("repository", plan.Repository, maxMetadataKey, false); err != nil {
		return "", err
	}
	row := *old
	row.Backups = plan
	putRow(tx, tx.shares, &row)
	switch {
	case plan == old.Backups:
	case plan.When == "":
		tx.emitEvent("backup.unplanned", row.Project, row.Ref(), row.Ref())
	default:
		tx.emitEvent("backup.planned", row.Project, row.Ref(), row.Ref(), plan.Repository, plan.When, plan.Keep)
	}
	return string(c.Share), nil
}
