package fsm

import "github.com/cairn-storage/cairn"

// PlanBackups sets the schedule and repository of a share's backups. With the zero plan, the share
// follows its project or type. Only the repository records which backups exist, and therefore when
// the next one is due.
type PlanBackups struct {
	Share cairn.ShareID
	Plan  cairn.BackupPlan
}

func (*PlanBackups) opCode() Op                  { return OpPlanBackups }
func (c *PlanBackups) idempotencyTarget() string { return "share/" + string(c.Share) }

func (c *PlanBackups) apply(tx *Tx) (string, error) {
	if err := tx.checkBackupPlan(c.Plan); err != nil {
		return "", err
	}
	old := tx.Share(c.Share)
	if old == nil {
		return "", notFoundError(cairn.KindShare, c.Share)
	}
	if err := tx.checkCanChangeSettings(old); err != nil {
		return "", err
	}
	if err := checkText("repository", c.Plan.Repository, maxMetadataKey, false); err != nil {
		return "", err
	}
	row := *old
	row.Backups = c.Plan
	putRow(tx, tx.shares, &row)
	tx.emitBackupPlanEvent(row.Project, row.Ref(), tx.BackupPlanOf(old), tx.BackupPlanOf(&row))
	return string(c.Share), nil
}

func (tx *Tx) checkBackupPlan(plan cairn.BackupPlan) error {
	if err := checkSchedule(cairn.Schedule{When: plan.When, Keep: plan.Keep}); err != nil {
		return err
	}
	if plan == (cairn.BackupPlan{When: cairn.Never}) && tx.hasVersion(InheritedBackupsVersion) {
		return nil
	}
	if (plan.When == "") != (plan.Repository == "") || plan.When == cairn.Never {
		return wrapf(cairn.ErrInvalid, "backups %q to %q: want both", plan.When, plan.Repository)
	}
	return nil
}

// checkInheritedBackupPlan validates the plan of a project or type.
func (tx *Tx) checkInheritedBackupPlan(plan cairn.BackupPlan) error {
	if err := tx.checkBackupPlan(plan); err != nil || plan.Repository == "" {
		return err
	}
	return cairn.CheckName("repository", plan.Repository)
}

// emitBackupPlanEvent emits an event if the backups of a share, project or type have changed.
func (tx *Tx) emitBackupPlanEvent(project cairn.ProjectID, ref cairn.Ref, old, now cairn.BackupPlan) {
	switch {
	case now == old:
	case now.Repository != "":
		tx.emitEvent("backup.planned", project, ref, ref, now.Repository, now.When, now.Keep)
	case old.Repository != "" || now.When == cairn.Never:
		tx.emitEvent("backup.unplanned", project, ref, ref)
	}
}

// retypeBackupEventsVersion is the command version from which emitBackupChangeOfType emits events.
const retypeBackupEventsVersion = 10

// emitBackupChangeOfType emits an event if a share's new type starts, changes or ends its backups.
func (tx *Tx) emitBackupChangeOfType(old, now *cairn.Share) {
	if tx.hasVersion(retypeBackupEventsVersion) {
		tx.emitBackupPlanEvent(now.Project, now.Ref(), tx.BackupPlanOf(old), tx.BackupPlanOf(now))
	}
}

// BackupPlanOf returns the plan by which a share is backed up, or the zero value if it is not.
func (v *View) BackupPlanOf(s *cairn.Share) cairn.BackupPlan {
	if plan, _ := v.ResolveBackupPlan(s); plan.When != cairn.Never {
		return plan
	}
	return cairn.BackupPlan{}
}

// ResolveBackupPlan returns the plan that applies to a share, which may be cairn.Never, and the
// project or type that it is inherited from, if any. An inherited plan is never copied to the
// share's row, so no way to create, transfer or retype a share can miss it.
func (v *View) ResolveBackupPlan(s *cairn.Share) (plan cairn.BackupPlan, from cairn.Ref) {
	if s.Backups.When != "" || s.IsCachedImage {
		return s.Backups, cairn.Ref{}
	}
	if p := getRow(v.projects, string(s.Project)); p != nil && p.Backups.When != "" {
		return p.Backups, projectRef(p.ID)
	}
	if t := v.Type(s.Type); t != nil && t.Backups.When != "" {
		return t.Backups, cairn.Ref{Kind: cairn.KindType, Name: t.Name}
	}
	return cairn.BackupPlan{}, cairn.Ref{}
}

// checkBackupPlanUnused rejects the deletion of a project whose plan a share follows. The share
// would outlive the project, and its backups would end unnoticed.
func (tx *Tx) checkBackupPlanUnused(id cairn.ProjectID) error {
	if tx.ProjectOrDefaults(id).Backups.Repository == "" {
		return nil
	}
	for s := range tx.Shares(id) {
		if s.Backups.When == "" && s.Status != cairn.StatusDeleting {
			return wrapf(cairn.ErrInUse, "project %s: %s follows its backup schedule; remove the schedule first", id, s.Ref())
		}
	}
	return nil
}
