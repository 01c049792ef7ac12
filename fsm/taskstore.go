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

// The state retains the newest tasksKept ended tasks of each project. maxEndedTasks limits the
// total.
const (
	tasksKept     = 16384
	maxEndedTasks = 8 * tasksKept
)

// Expiry of ended tasks is spread over many commands, so that none of them is slow.
const (
	maxExpiredPerTask       = 2
	maxExpiredPerCheckpoint = 1024
)

// isExclusiveTask reports whether the task is exclusive. A share runs only one exclusive task at a
// time, and stores it in its single row of the tasks table.
func isExclusiveTask(t *cairn.Task) bool { return t.Share != "" && OperationOf(t.Kind).isExclusive }

// isEndedByRunner reports whether an actor advances and ends the task with its own commands.
func isEndedByRunner(t *cairn.Task) bool {
	runner := OperationOf(t.Kind).Runner
	return runner != RunByReplicas && runner != RunByServer
}

func taskID(t *cairn.Task) string { return string(t.ID) }

// taskOwner returns the ID of the share, group snapshot or share server whose row changes can end the
// task. See taskOwnerKey.
func taskOwner(t *cairn.Task) string { return cmp.Or(string(t.Share), t.Subject) }

// runningTaskKey returns the index key of a running task. Tasks that wait for the same change have
// equal keys.
func runningTaskKey(t *cairn.Task) string {
	return ownerKey(taskOwner(t)) + ownerKey(t.Kind) + ownerKey(t.Subject)
}

func parentTaskIndexKey(t *cairn.Task) string {
	if t.Parent == "" || !t.Running() {
		return ""
	}
	return ownerKey(t.Parent)
}

// TaskByID returns the task, or nil if it is unknown or has expired.
func (v *View) TaskByID(id cairn.TaskID) *cairn.Task {
	if task := cmp.Or(getRow(v.running, string(id)), getRow(v.ended, string(id))); task != nil {
		return task
	}
	return cmp.Or(firstRow(scanIndex(v.tasks, tasksByID, ownerKey(id))), convertMoveToTask(firstRow(scanIndex(v.moves, movesByID, ownerKey(id)))))
}

// RunningTasks yields the running tasks of a project, or of all projects if it is "", in no
// particular order.
func (v *View) RunningTasks(project cairn.ProjectID) iter.Seq[*cairn.Task] {
	return func(yield func(*cairn.Task) bool) {
		for task := range v.Tasks(project) {
			if task.Running() && !yield(task) {
				return
			}
		}
		for move := range v.Moves(project) {
			if move.Running() && !yield(convertMoveToTask(move)) {
				return
			}
		}
		for task := range scanRows(v.running, "") {
			if (project == "" || task.Project == project) && !yield(task) {
				return
			}
		}
	}
}

// RunningTasksOf returns the running tasks of a share. "" selects those that have neither a share
// nor a subject, such as a rebalance.
func (v *View) RunningTasksOf(id cairn.ShareID) []*cairn.Task {
	all := slices.DeleteFunc([]*cairn.Task{v.Task(id), convertMoveToTask(v.Move(id))}, func(t *cairn.Task) bool { return !t.Running() })
	return slices.AppendSeq(all, scanIndex(v.running, runningByOwner, ownerKey(id)))
}

// EndedTasks yields the retained ended tasks of a project, or of all projects if it is "", ordered
// by project and age.
func (v *View) EndedTasks(project cairn.ProjectID) iter.Seq[*cairn.Task] {
	return scanIndex(v.ended, endedByProject, projectPrefix(project))
}

// ClusterTasks returns the running tasks that belong to no project and, if ended is set, also the
// retained ended ones.
func (v *View) ClusterTasks(ended bool) (tasks []*cairn.Task) {
	if r := v.Rebalance(); r != nil {
		tasks = append(tasks, r.Task)
	}
	if ended {
		tasks = slices.AppendSeq(tasks, scanIndex(v.ended, endedByProject, ownerKey("")))
	}
	return tasks
}

// runningSubtask returns one of the running subtasks of a task, or nil.
func (v *View) runningSubtask(parent cairn.TaskID) *cairn.Task {
	return cmp.Or(firstRow(scanIndex(v.tasks, tasksByParent, ownerKey(parent))), firstRow(scanIndex(v.running, runningByParent, ownerKey(parent))))
}

// startTask records a new task. s is nil if the task belongs to no share. The caller must have
// checked the locks with shareIfTaskCanStart.
func (tx *Tx) startTask(s *cairn.Share, t *cairn.Task) {
	if s != nil {
		t.Share, t.Project = s.ID, s.Project
		if tx.hasVersion(TasksVersion) {
			t.ShareName = s.Name
		}
	}
	if s := tx.Share(t.Share); s != nil && tx.hasVersion(CloudTasksVersion) {
		t.Format = cmp.Or(s.Format, cairn.FormatFiles)
	}
	if t.Share != "" && OperationOf(t.Kind).writesData() {
		tx.forgetAbsences(t.Share)
	}
	t.State, t.StartedAt = cairn.TaskRunning, tx.meta.At
	tx.updateTask(t)
	if tx.task == "" && tx.hasVersion(TasksVersion) {
		tx.task = t.ID
	}
}

// updateTask replaces the row of a running task that is not a move.
func (tx *Tx) updateTask(t *cairn.Task) {
	if isExclusiveTask(t) {
		putRow(tx, tx.tasks, t)
	} else {
		putRow(tx, tx.running, t)
	}
}

// endTask ends a task that is not a move, and so releases its lock.
func (tx *Tx) endTask(old *cairn.Task, state cairn.TaskState, fault cairn.Fault) {
	row := *old
	row.State, row.Step, row.Fault, row.EndedAt = state, "", fault, tx.meta.At
	if state == cairn.TaskSucceeded {
		tx.warnIfFailoverWouldUndo(&row)
		tx.warnIfDataRemains(&row)
	}
	if OperationOf(row.Kind).writesData() && tx.hasVersion(VolumeUseVersion) {
		tx.endedWriters = append(tx.endedWriters, row.ID)
	}
	if isExclusiveTask(&row) {
		putRow(tx, tx.tasks, &row)
	} else {
		removeRow(tx, tx.running, taskID(&row))
	}
	tx.recordEndedTask(&row)
	if next := OperationOf(row.Kind).onSuccess; next != nil && state == cairn.TaskSucceeded {
		next(tx, &row)
	}
}

// abortTask ends a task without success, and undoes it. The share of a task that is not exclusive
// may no longer exist.
func (tx *Tx) abortTask(task *cairn.Task, state cairn.TaskState, fault cairn.Fault) {
	OperationOf(task.Kind).abort(tx, task, state, fault)
}

// endTaskOfRemovedShare records the outcome of the running exclusive task of a share whose rows are
// being removed.
func (tx *Tx) endTaskOfRemovedShare(id cairn.ShareID) {
	if !tx.Task(id).Running() {
		return
	}
	row := *tx.Task(id)
	row.State, row.Step, row.Fault, row.EndedAt = cairn.TaskSucceeded, "", cairn.Fault{}, tx.meta.At
	if task := tx.Task(id); task.Step == restoreDeleting {
		row.State, row.Fault = cairn.TaskFailed, task.Fault
	} else if !OperationOf(row.Kind).isRemoval {
		row.State, row.Fault = cairn.TaskFailed, cairn.Fault{Code: cairn.FaultMissing, Message: "the share no longer exists", At: tx.meta.At}
	}
	tx.recordEndedTask(&row)
}

// recordEndedTask stores an ended task. It also ends the parent task if this was its last subtask
// or did not succeed.
func (tx *Tx) recordEndedTask(task *cairn.Task) {
	if !tx.hasVersion(TasksVersion) {
		return
	}
	putRow(tx, tx.ended, task)
	tx.expireTasks(maxExpiredPerTask)
	age := func(t *cairn.Task) uint64 { return uint64(t.EndedAt) }
	if old := rowToEvict(tx.ended, retention{tasksKept, maxEndedTasks}, endedByProject, task, age); old != nil {
		removeRow(tx, tx.ended, taskID(old))
	}
	switch parent := getRow(tx.running, string(task.Parent)); {
	case parent == nil || isEndedByRunner(parent):
	case task.State != cairn.TaskSucceeded:
		tx.endTask(parent, task.State, tx.subtaskFault(task))
	case tx.runningSubtask(parent.ID) == nil:
		tx.endTask(parent, cairn.TaskSucceeded, cairn.Fault{})
	}
}

// subtaskFault returns the fault of a subtask, prefixed with its share, for use in the parent task.
func (v *View) subtaskFault(part *cairn.Task) cairn.Fault {
	fault := part.Fault
	if s := v.Share(part.Share); s != nil && !fault.Healthy() {
		fault.Message = s.Ref().String() + ": " + fault.Message
	}
	return fault
}

// expireTasks removes up to limit tasks that ended more than TaskRetention before the command.
func (tx *Tx) expireTasks(limit int) {
	for range limit {
		endedAt, id := tx.ended.raw.indexes[endedByAge].first()
		if id == "" || tx.meta.At-int64(parseNumberKey(endedAt)) <= int64(TaskRetention) {
			return
		}
		removeRow(tx, tx.ended, id)
	}
}

// moveTasksToNewProject moves a share's running tasks, and its newest exclusive task and move, to
// the share's new project. Earlier tasks stay with the project that requested them.
func (tx *Tx) moveTasksToNewProject(s *cairn.Share) {
	for _, old := range slices.Collect(scanIndex(tx.running, runningByOwner, ownerKey(s.ID))) {
		row := *old
		row.Project = s.Project
		tx.updateTask(&row)
	}
	for _, latest := range []*cairn.Task{tx.Task(s.ID), tx.Move(s.ID).Task()} {
		if latest != nil && getRow(tx.ended, taskID(latest)) != nil {
			row := *getRow(tx.ended, taskID(latest))
			row.Project = s.Project
			tx.recordEndedTask(&row)
		}
	}
}
