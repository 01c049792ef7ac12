package fsm

import (
	"slices"

	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
)

// randomBackupCommand usually returns the next step of a running backup or restore, and otherwise
// starts or cancels one.
func (h *history) randomBackupCommand() Command {
	v := h.a.View()
	for _, task := range runningBackupsAndRestores(v) {
		if h.withProbability(30) {
			continue
		}
		if h.withProbability(10) {
			return &StopTask{Share: task.Share, Task: task.ID}
		}
		switch c := nextAttemptCommand(v, task).(type) {
		case *EndAttempt:
			c.Fault.Code, c.Retry = cairn.FaultCode(h.pickOne("", "", "no_space", "unknown")), h.withProbability(50)
			return c
		case nil:
			return newReportOfDesiredState(v, v.Replica(v.Share(task.Share).Active))
		default:
			return c
		}
	}
	if h.withProbability(40) {
		return &StartBackup{Share: h.randomShare(), Task: cairn.TaskID(h.uniqueID("t")), Repository: "offsite"}
	}
	c := &StartRestore{Task: cairn.TaskID(h.uniqueID("t")), Repository: "offsite", Backup: "b1", Size: 1 << 30, Fallback: h.rng.Int64N(2) * 3 << 30}
	c.Create.Create = *newCreateShareCommand(h.pickOne("s2", "s3"), (1+h.rng.Int64N(2))<<30)
	c.Create.Create.Replicas[0].Pool = h.randomPool()
	return c
}

func runningBackupsAndRestores(v *View) []*cairn.Task {
	return slices.DeleteFunc(slices.Collect(v.RunningTasks("")), func(t *cairn.Task) bool {
		return t.Kind != cairn.TaskBackup && t.Kind != cairn.TaskRestore
	})
}

// nextAttemptCommand returns the next command of a backup or restore that runs without failures. It
// returns nil if the task waits for a replica report.
func nextAttemptCommand(v *View, task *cairn.Task) Command {
	node := v.Replica(v.Share(task.Share).Active).Node
	switch task.Step {
	case RestoreReady:
		return &StartAttempt{Node: node, Task: task.ID, Attempt: task.Attempts + 1}
	case RestoreCopying, RestoreCancelling:
		return &EndAttempt{Node: node, Task: task.ID, Attempt: task.Attempts, Saved: cairn.BackupResult{ID: "b2"}}
	}
	return nil
}

// advanceBackupsAndRestores takes one step of each running backup and restore, and reports whether
// any took a step.
func advanceBackupsAndRestores(t rapid.TB, m *Machine) (hasStepped bool) {
	for _, task := range runningBackupsAndRestores(m.View()) {
		if c := nextAttemptCommand(m.View(), task); c != nil {
			mustApply(t, m, c)
			hasStepped = true
		}
	}
	return hasStepped
}

// restoreHistory maps each share to its newest restore task in a random history.
type restoreHistory map[cairn.ShareID]cairn.TaskID

// checkAvailableOnlyAfterRestore verifies that a restored share is available only if its restore
// has succeeded.
func (seen restoreHistory) checkAvailableOnlyAfterRestore(t rapid.TB, v *View) {
	for _, task := range runningBackupsAndRestores(v) {
		if task.Kind == cairn.TaskRestore {
			seen[task.Share] = task.ID
		}
	}
	for id, restore := range seen {
		s, task := v.Share(id), v.TaskByID(restore)
		switch {
		case s == nil || task == nil || task.State == cairn.TaskSucceeded:
			delete(seen, id)
		case s.Status == cairn.StatusAvailable || !task.Running() && s.Status != cairn.StatusDeleting:
			t.Fatalf("share %s is %s, and its restore is %+v", id, s.Status, task)
		}
	}
}
