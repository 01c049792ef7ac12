package fsm

import "github.com/cairn-storage/cairn"

// PlanBackups says when a share is backed up, and where to; the zero plan ends that. Which backups there are, and so when the next one is due, only the
// repository knows.
type PlanBackups struct {
	Share cairn.ShareID
	Plan  cairn.BackupPlan
}

func (*PlanBackups) op() Op           { return OpPlanBackups }
func (c *PlanBackups) target() string { return "share/" + string(c.Share) }

func (c *PlanBackups) apply(tx *Tx) (string, error) {
	plan := c.Plan
	if err := checkSchedule(cairn.Schedule{When: plan.When, Keep: plan.Keep}); err != nil {
		return "", err
	}
	old := tx.Share(c.Share)
	switch {
	case (plan.When == "") != (plan.Repository == "") || plan.When == cairn.Never:
		return "", cause(cairn.ErrInvalid, "backups %q to %q: want both", plan.When, plan.Repository)
	case old == nil:
		return "", missing(cairn.KindShare, c.Share)
	case old.Deleted():
		return "", cause(cairn.ErrPrecondition, "%s: is being deleted", old.Ref())
	case tx.isFilling(old.ID):
		return "", tx.busy(old, tx.Task(old.ID))
	}
	if err := checkText("repository", plan.Repository, maxMetadataKey, false); err != nil {
		return "", err
	}
	row := *old
	row.Backups = plan
	put(tx, tx.shares, &row)
	switch {
	case plan == old.Backups:
	case plan.When == "":
		tx.event("backup.unplanned", row.Project, row.Ref(), row.Ref())
	default:
		tx.event("backup.planned", row.Project, row.Ref(), row.Ref(), plan.Repository, plan.When, plan.Keep)
	}
	return string(c.Share), nil
}
