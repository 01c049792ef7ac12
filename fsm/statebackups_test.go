package fsm

import (
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestSaltOfPassphraseChangesOnlyOnRequest(t *testing.T) {
	m, plan := newThreeNodeMachine(t), cairn.BackupPlan{When: "1h", Keep: "24", Repository: "offsite"}
	mustApply(t, m, &PutSetting{cairn.Setting{Section: cairn.RepositorySection("offsite")}})
	mustApply(t, m, &PlanStateBackups{Plan: plan, Salt: "first"})
	for _, c := range []Command{&PlanStateBackups{}, &PlanStateBackups{Plan: plan}, &SetOwnership{}, &SetOwnership{true}} {
		if mustApply(t, m, c); m.View().StateBackups().Salt != "first" {
			t.Errorf("after %T, the salt is %q", c, m.View().StateBackups().Salt)
		}
	}
	if mustApply(t, m, &PlanStateBackups{Plan: plan, Salt: "second"}); m.View().StateBackups().Salt != "second" {
		t.Error("the salt has not changed")
	}
}

func TestNewSecretsOfRepositoryMakeStateDue(t *testing.T) {
	m, section := newThreeNodeMachine(t), cairn.RepositorySection("offsite")
	mustApply(t, m, &PutSetting{cairn.Setting{Section: section}})
	mustApply(t, m, &PlanStateBackups{Plan: cairn.BackupPlan{When: "1h", Keep: "24", Repository: "offsite"}})
	before, row := m.View().StateBackups().RequestedAt, *m.View().Setting(section)
	row.SealedSecrets = []byte("new")
	if mustApply(t, m, &PutSetting{row}); m.View().StateBackups().RequestedAt <= before {
		t.Error("no state is requested")
	}
}
