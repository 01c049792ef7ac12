package fsm

import (
	"fmt"

	"github.com/cairn-storage/cairn"
)

// A schedule that is due and fails is a failing loop. This file covers the schedules that an operator
// expects to apply, but that no actor runs.

// Release 0.4.0 gave cairn.LocalShareType to shares that requested the default type, and did not
// record which. Applying the default type's schedules to all would also expire their snapshots and
// backups, so the owner of each must decide.

// defaultTypeIfMissed returns the default type if it has a schedule that cairn.LocalShareType lacks.
func (v *View) defaultTypeIfMissed() *cairn.ShareType {
	local, def := v.Type(cairn.LocalShareType), v.OfferedType(cairn.DefaultType)
	if local == nil || def == nil || !local.PutsFilesOnVolume() ||
		(def.Schedule.When == "" || local.Schedule.When != "") && (def.Backups.Repository == "" || local.Backups.When != "") {
		return nil
	}
	return def
}

// sharesThatMayMissSchedules reads no share unless defaultTypeIfMissed returns a type.
func (v *View) sharesThatMayMissSchedules() (ids []string) {
	if v.defaultTypeIfMissed() == nil {
		return nil
	}
	for s := range v.Shares("") {
		if s.Type == cairn.LocalShareType {
			ids = append(ids, string(s.ID))
		}
	}
	return ids
}

func (v *View) missedScheduleConditions(s *cairn.Share) (all []cairn.Condition) {
	if s.Type != cairn.LocalShareType {
		return nil
	}
	def := v.defaultTypeIfMissed()
	if def == nil {
		return nil
	}
	add := func(health cairn.Health, kind string) {
		all = append(all, cairn.Condition{Health: health, Reason: cairn.ReasonScheduleMissed, Message: fmt.Sprintf(
			"the %s schedule of type %s does not apply, and release 0.4.0 may have chosen type %s instead; change its type to %[2]s, or give it a schedule, which may be never", kind, def.Name, s.Type)})
	}
	if plan, _ := v.ResolveBackupPlan(s); plan.When == "" && def.Backups.Repository != "" {
		add(cairn.LoopBackup.Health(), "backup")
	}
	if s.Schedule.When == "" && v.Type(s.Type).Schedule.When == "" && def.Schedule.When != "" {
		add(cairn.LoopSchedule.Health(), "snapshot")
	}
	return all
}
