package fsm

import (
	"cmp"
	"iter"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
)

// A task is stored in one of four tables, and the View presents all of them as cairn.Task.
//
//	tasks          the newest exclusive task of each share, also when it has ended
//	moves          the newest move of each share, also when it has ended
//	runningtasks   every other running task
//	endedtasks     every task that has ended since TasksVersion, until it expires

// TaskRetention is how long an ended task is retained, unless newer ones evict it.
const TaskRetention = 24 * time.Hour

// Each project retains its newest tasksKept ended tasks. maxEndedTasks bounds the sum.
const (
	tasksKept     = 16384
	maxEndedTasks = 8 * tasksKept
)

// Expiry is spread over commands, so that none of them is slow.
const (
	maxExpiredPerTask       = 2
	maxExpiredPerCheckpoint = 1024
)

// isExclusive reports whether the task is stored in the share's one row of the table tasks.
func isExclusive(t *cairn.Task) bool {
	switch t.Kind {
	case cairn.TaskExtend, cairn.TaskShrink, cairn.TaskRevert, cairn.TaskPromote, cairn.TaskManage, cairn.TaskUnmanage, cairn.TaskRestore, cairn.TaskImport:
		return t.Share != ""
	}
	return false
}

// isDriven reports whether an actor advances and ends the task with commands of its own.
func isDriven(t *cairn.Task) bool {
	switch t.Kind {
	case cairn.TaskRestore, cairn.TaskImport, cairn.TaskExport, cairn.TaskBackup, cairn.TaskRebalance:
		return true
	}
	return false
}

func taskID(t *cairn.Task) string { return string(t.ID) }

// taskOwner is the key by which a change of rows finds the task: see table.ownedBy.
func taskOwner(t *cairn.Task) string { return cmp.Or(string(t.Share), t.Subject) }

// runningKey is equal for tasks that wait for the same thing.
func runningKey(t *cairn.Task) string {
	return ownerKey(taskOwner(t)) + ownerKey(t.Kind) + ownerKey(t.Subject)
}

func parentKey(t *cairn.Task) string {
	if t.Parent == "" || !t.Running() {
		return ""
	}
	return ownerKey(t.Parent)
}

// moveTask presents a move as a task; nil if there is none.
func moveTask(m *cairn.Move) *cairn.Task {
	task := m.Task()
	if m != nil && m.Type != "" {
		task.Kind = cairn.TaskRetype
	}
	return task
}

// TaskByID returns the task, or nil if it is unknown or has expired.
func (v *View) TaskByID(id cairn.TaskID) *cairn.Task {
	if task := cmp.Or(v.running.get(string(id)), v.ended.get(string(id))); task != nil {
		return task
	}
	return cmp.Or(first(v.tasks.by(tasksByID, ownerKey(id))), moveTask(first(v.moves.by(movesByID, ownerKey(id)))))
}

// RunningTasks yields the running tasks of a project, or of all if it is "", in no useful order.
func (v *View) RunningTasks(project cairn.ProjectID) iter.Seq[*cairn.Task] {
	return func(yield func(*cairn.Task) bool) {
		for task := range v.Tasks(project) {
			if task.Running() && !yield(task) {
				return
			}
		}
		for move := range v.Moves(project) {
			if move.Running() && !yield(moveTask(move)) {
				return
			}
		}
		for task := range v.running.all("") {
			if (project == "" || task.Project == project) && !yield(task) {
				return
			}
		}
	}
}

// RunningTasksOf returns the running tasks of a share. "" selects those that have neither a share
// nor a subject, such as a rebalance.
func (v *View) RunningTasksOf(id cairn.ShareID) []*cairn.Task {
	all := slices.DeleteFunc([]*cairn.Task{v.Task(id), moveTask(v.Move(id))}, func(t *cairn.Task) bool { return !t.Running() })
	return slices.AppendSeq(all, v.running.by(runningByOwner, ownerKey(id)))
}

// EndedTasks yields the retained tasks of a project, or of all if it is "", by project and age.
func (v *View) EndedTasks(project cairn.ProjectID) iter.Seq[*cairn.Task] {
	return v.ended.by(endedByProject, projectPrefix(project))
}

// ClusterTasks returns the tasks that belong to no project: the running ones, and with ended also
// the retained ones.
func (v *View) ClusterTasks(ended bool) (tasks []*cairn.Task) {
	if r := v.Rebalance(); r != nil {
		tasks = append(tasks, r.Task)
	}
	if ended {
		tasks = slices.AppendSeq(tasks, v.ended.by(endedByProject, ownerKey("")))
	}
	return tasks
}

// runningPart returns one of the parts that a task still waits for, or nil.
func (v *View) runningPart(parent cairn.TaskID) *cairn.Task {
	return cmp.Or(first(v.tasks.by(tasksByParent, ownerKey(parent))), first(v.running.by(runningByParent, ownerKey(parent))))
}

// startTask records a new task. s is nil if the task belongs to no share. The caller has checked
// the locks with admit.
func (tx *Tx) startTask(s *cairn.Share, t *cairn.Task) {
	if s != nil {
		t.Share, t.Project = s.ID, s.Project
		if tx.knows(TasksVersion) {
			t.ShareName = s.Name
		}
	}
	t.State, t.StartedAt = cairn.TaskRunning, tx.meta.At
	tx.updateTask(t)
	if tx.task == "" && tx.knows(TasksVersion) {
		tx.task = t.ID
	}
}

// updateTask replaces the row of a running task that is not a move.
func (tx *Tx) updateTask(t *cairn.Task) {
	if isExclusive(t) {
		put(tx, tx.tasks, t)
	} else {
		put(tx, tx.running, t)
	}
}

// endTask ends a task that is not a move, and so releases its lock.
func (tx *Tx) endTask(old *cairn.Task, state cairn.TaskState, fault cairn.Fault) {
	row := *old
	row.State, row.Step, row.Fault, row.EndedAt = state, "", fault, tx.meta.At
	if isExclusive(&row) {
		put(tx, tx.tasks, &row)
	} else {
		remove(tx, tx.running, taskID(&row))
	}
	tx.retain(&row)
}

// abortTask ends a driven task from outside: a user cancels it, its share is deleted, or the
// cluster is restored from a backup. The share of a backup or export may be gone.
func (tx *Tx) abortTask(task *cairn.Task, state cairn.TaskState, fault cairn.Fault) {
	tx.endTask(task, state, fault)
	tx.discardRestore(task)
	tx.releaseLease(task, fault)
	if isExclusive(task) && tx.handOver(tx.Share(task.Share)) {
		tx.want(task.Share, nil)
	}
}

// cancelTask cancels a task of the table runningtasks.
func (tx *Tx) cancelTask(task *cairn.Task) error {
	if isDriven(task) {
		tx.abortTask(task, cairn.TaskCancelled, cairn.Fault{})
		return nil
	}
	if part := tx.runningPart(task.ID); part != nil && isExclusive(part) { // cancelling one member cancels all
		_, err := (&StopTask{Share: part.Share, Task: part.ID}).apply(tx)
		return err
	}
	return cause(cairn.ErrPrecondition, "task %s (%s): cannot be cancelled; request the opposite change instead", task.ID, task.Kind)
}

// endWithShare retains the exclusive task of a share whose rows are being removed.
func (tx *Tx) endWithShare(id cairn.ShareID) {
	if !tx.Task(id).Running() {
		return
	}
	row := *tx.Task(id)
	row.State, row.Step, row.Fault, row.EndedAt = cairn.TaskSucceeded, "", cairn.Fault{}, tx.meta.At
	if task := tx.Task(id); task.Step == restoreDeleting {
		row.State, row.Fault = cairn.TaskFailed, task.Fault
	} else if row.Kind != cairn.TaskUnmanage {
		row.State, row.Fault = cairn.TaskFailed, cairn.Fault{Code: cairn.FaultMissing, Message: "the share no longer exists", At: tx.meta.At}
	}
	tx.retain(&row)
}

// retain records an ended task, and ends its parent if it was the last part or did not succeed.
func (tx *Tx) retain(task *cairn.Task) {
	if !tx.knows(TasksVersion) {
		return
	}
	put(tx, tx.ended, task)
	tx.expireTasks(maxExpiredPerTask)
	age := func(t *cairn.Task) uint64 { return uint64(t.EndedAt) }
	if old := evictable(tx.ended, retention{tasksKept, maxEndedTasks}, endedByProject, task, age); old != nil {
		remove(tx, tx.ended, taskID(old))
	}
	switch parent := tx.running.get(string(task.Parent)); {
	case parent == nil || isDriven(parent):
	case task.State != cairn.TaskSucceeded:
		tx.endTask(parent, task.State, tx.partFault(task))
	case tx.runningPart(parent.ID) == nil:
		tx.endTask(parent, cairn.TaskSucceeded, cairn.Fault{})
	}
}

// partFault is the fault of a part as its parent shows it.
func (v *View) partFault(part *cairn.Task) cairn.Fault {
	fault := part.Fault
	if s := v.Share(part.Share); s != nil && !fault.Healthy() {
		fault.Message = s.Ref().String() + ": " + fault.Message
	}
	return fault
}

// expireTasks removes up to limit tasks that ended more than TaskRetention before the command.
func (tx *Tx) expireTasks(limit int) {
	for range limit {
		endedAt, id := tx.ended.indexes[endedByAge].first()
		if id == "" || tx.meta.At-int64(numberOf(endedAt)) <= int64(TaskRetention) {
			return
		}
		remove(tx, tx.ended, id)
	}
}

// transferTasks gives the running tasks of a share, and those that its own rows show, to its new
// project. Earlier tasks stay with the project that requested them.
func (tx *Tx) transferTasks(s *cairn.Share) {
	for _, old := range slices.Collect(tx.running.by(runningByOwner, ownerKey(s.ID))) {
		row := *old
		row.Project = s.Project
		tx.updateTask(&row)
	}
	for _, shown := range []*cairn.Task{tx.Task(s.ID), tx.Move(s.ID).Task()} {
		if shown != nil && tx.ended.get(taskID(shown)) != nil {
			row := *tx.ended.get(taskID(shown))
			row.Project = s.Project
			tx.retain(&row)
		}
	}
}
