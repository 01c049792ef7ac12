package fsm

import (
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestLocalShareMissesSchedulesOfDefaultType(t *testing.T) {
	const (
		create    = "pools n1 files:1TiB:proto~nfs:with~volume_nfs; create-share home protocol=nfs type=local-share size=1GiB replicas=n1/files; report r-home present url=n1:home"
		snapshots = "; set-schedule type=default when=1d keep=7d"
	)
	for _, test := range []struct {
		name, script string
		isMissed     bool
	}{
		{"no schedule", "", false},
		{"snapshots", snapshots, true},
		{"its type has one", snapshots + "; set-schedule type=local-share when=1h keep=1d", false},
		{"never", snapshots + "; set-schedule share=s-home when=never", false},
		{"retyped", snapshots + "; retype s-home default", false},
	} {
		t.Run(test.name, func(t *testing.T) {
			if got := hasConditionWithReason(expectLastCommand(t, create+test.script, ""), cairn.ReasonScheduleMissed); got != test.isMissed {
				t.Errorf("has the condition: %t", got)
			}
		})
	}
}

func TestLocalShareMissesBackupsOfDefaultType(t *testing.T) {
	m := newThreeNodeMachine(t)
	s := &story{t: t, m: m}
	apply := func(meta Meta, c Command) {
		t.Helper()
		if err := tryApply(t, m, meta, c).Err; err != nil {
			t.Fatal(err)
		}
	}
	apply(s.parseCommand("pools n1 files:1TiB:proto~nfs:with~volume_nfs"))
	apply(s.parseCommand("create-share home protocol=nfs type=local-share size=1GiB replicas=n1/files"))
	def := *m.View().Type(cairn.DefaultType)
	def.Backups = cairn.BackupPlan{When: "1d", Keep: "7d", Repository: "offsite"}
	apply(Meta{At: 1}, &UpdateType{ID: def.ID(), Type: def})
	if !hasConditionWithReason(m.View(), cairn.ReasonScheduleMissed) {
		t.Error("the share has no condition")
	}
	apply(s.parseCommand("plan-backups s-home when=never"))
	if hasConditionWithReason(m.View(), cairn.ReasonScheduleMissed) {
		t.Error("the condition remains after the share has opted out")
	}
}
