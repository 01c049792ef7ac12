package fsm

import (
	"slices"

	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
)

// backup is mostly the next step of a running backup or restore.
func (h *history) backup() Command {
	v := h.a.View()
	for _, task := range runningCopies(v) {
		if h.chance(30) {
			continue
		}
		if h.chance(10) {
			return &StopTask{Share: task.Share, Task: task.ID}
		}
		switch c := nextOfCopy(v, task).(type) {
		case *EndAttempt:
			c.Fault.Code, c.Retry = cairn.FaultCode(h.pick("", "", "no_space", "unknown")), h.chance(50)
			return c
		case nil:
			return honest(v, v.Replica(v.Share(task.Share).Active))
		default:
			return c
		}
	}
	if h.chance(40) {
		return &StartBackup{Share: h.share(), Task: cairn.TaskID(h.id("t")), Repository: "offsite"}
	}
	c := &StartRestore{Task: cairn.TaskID(h.id("t")), Repository: "offsite", Backup: "b1", Size: 1 << 30, Fallback: h.choose.Int64N(2) * 3 << 30}
	c.Create.Create = *createShare(h.pick("s2", "s3"), (1+h.choose.Int64N(2))<<30)
	c.Create.Create.Replicas[0].Pool = h.pool()
	return c
}

func runningCopies(v *View) []*cairn.Task {
	return slices.DeleteFunc(slices.Collect(v.RunningTasks("")), func(t *cairn.Task) bool {
		return t.Kind != cairn.TaskBackup && t.Kind != cairn.TaskRestore
	})
}

// nextOfCopy is what the share's actor proposes if nothing fails; nil if the task waits for a report.
func nextOfCopy(v *View, task *cairn.Task) Command {
	node := v.Replica(v.Share(task.Share).Active).Node
	switch task.Step {
	case RestoreReady:
		return &StartAttempt{Node: node, Task: task.ID, Attempt: task.Attempts + 1}
	case RestoreCopying:
		return &EndAttempt{Node: node, Task: task.ID, Attempt: task.Attempts, Saved: cairn.BackupResult{ID: "b2"}}
	}
	return nil
}

// finishCopies takes one step of each backup and restore, and reports whether there was any.
func finishCopies(t rapid.TB, m *Machine) (hasStepped bool) {
	for _, task := range runningCopies(m.View()) {
		if c := nextOfCopy(m.View(), task); c != nil {
			apply(t, m, c)
			hasStepped = true
		}
	}
	return hasStepped
}

// restoreHistory has the newest restore of each share that a history has seen.
type restoreHistory map[cairn.ShareID]cairn.TaskID

// check: a share that a restore has created is available only if that restore has succeeded.
func (seen restoreHistory) check(t rapid.TB, v *View) {
	for _, task := range runningCopies(v) {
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
