package fsm

import (
	"errors"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestRevertWaitsForRequestedBackup(t *testing.T) {
	for name, test := range map[string]struct {
		scheduler cairn.NodeID
		want      error
	}{
		"requested": {"", cairn.ErrBusy},
		"scheduled": {"n1", nil},
	} {
		t.Run(name, func(t *testing.T) {
			m := newThreeNodeMachine(t)
			mustApply(t, m, &CreateSnapshot{cairn.Snapshot{ID: "p", Share: "s1", Name: "p"}})
			convergeAllReplicas(t, m)
			mustApply(t, m, &PlanBackups{Share: "s1", Plan: cairn.BackupPlan{When: "1d", Keep: "3", Repository: "offsite"}})
			mustApply(t, m, &StartBackup{Node: test.scheduler, Share: "s1", Task: "b", Repository: "offsite"})
			if err := m.Draft().Try(Meta{}, &RevertShare{ID: "s1", Snapshot: "p", Task: "t"}).Err; !errors.Is(err, test.want) {
				t.Errorf("revert: %v, want %v", err, test.want)
			}
		})
	}
}

func TestBackupWarnsOfFailoverThatLosesWrites(t *testing.T) {
	m := newThreeNodeMachine(t)
	convergeAllReplicas(t, m)
	mustApply(t, m, &StartBackup{Share: "s1", Task: "b", Repository: "offsite"})
	mustApply(t, m, &FailoverShares{[]Failover{{Share: "s1", Replica: "r-s1-2", Epoch: 1, Snapshot: "sync", Keep: "kept", Forced: true}}})
	mustApply(t, m, &StartAttempt{Node: "n2", Task: "b", Attempt: 1})
	mustApply(t, m, &EndAttempt{Node: "n2", Task: "b", Attempt: 1, Saved: cairn.BackupResult{ID: "b1"}, Warnings: "of the node"})
	if got := m.View().TaskByID("b").Warnings; !strings.HasSuffix(got, "can lack writes from before its start\nof the node") {
		t.Errorf("warnings %q", got)
	}
}
