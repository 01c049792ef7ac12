package virtual

import (
	"fmt"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/testkit/replay"
	"github.com/cairn-storage/cairn/internal/testkit/testshard"
)

// These disruptions last until the standby has been rebuilt.
const (
	standbyDies      disruption = "standby-dies"
	standbyDiskFails disruption = "standby-disk-fails"
	standbyIsCutOff  disruption = "standby-is-cut-off"
)

var standbyLosses = []disruption{standbyDies, standbyDiskFails, standbyIsCutOff}

// TestRebuildDuringTask takes the only mirror from a task that needs it.
func TestRebuildDuringTask(t *testing.T) {
	m := newMatrix(t)
	pair := layout{"volume-pair", cairn.FormatBlock, cairn.ProtocolNBD, cairn.ReplicationSync, 2}
	steps := map[cairn.TaskKind]string{cairn.TaskRestore: fsm.RestoreReady, cairn.TaskRevert: "reverting"}
	for _, r := range testshard.Select(t, slices.Concat(m.requests[cairn.TaskRestore], m.requests[cairn.TaskRevert])) {
		for _, d := range standbyLosses {
			t.Run(r.name+"/"+string(d), func(t *testing.T) {
				replay.Parallel(t)
				if got := m.run(t, testCase{pair, []request{r}, steps[r.kind], d}); !slices.Contains(got.steps, steps[r.kind]) {
					t.Errorf("the task has reached only the steps %q: %v", got.steps, got.rejection)
				}
			})
		}
	}
}

func (t *trial) findStandby(v *fsm.View, id cairn.ShareID) *machine {
	all := slices.Collect(v.ReplicasOf(id))
	return t.machineOf(all[slices.IndexFunc(all, func(r *cairn.Replica) bool { return r.Role == cairn.RoleStandby })])
}

// checkRebuilt checks that all tasks have ended, and that each share has its working copies.
func (t *trial) checkRebuilt() error {
	if err := t.checkTasksEnded(); err != nil {
		return err
	}
	v := t.view()
	if task := v.TaskByID(t.watchedTask()); task.State != cairn.TaskSucceeded {
		return fmt.Errorf("task %s", describeTask(v, task))
	}
	for s := range v.Shares("") {
		if n := v.CountWorkingCopies(s); n < t.layout.replicas {
			return fmt.Errorf("%s has %d working copies", s.Ref(), n)
		}
	}
	return nil
}
