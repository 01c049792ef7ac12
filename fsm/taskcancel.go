package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// StopTask cancels a task, if the definition of its kind still allows that.
type StopTask struct {
	Share cairn.ShareID
	Task  cairn.TaskID
	// Overdue is the timeout, in nanoseconds, that a promotion has exceeded; the task then fails
	// with that reason. It is 0 if a user cancels the task.
	Overdue int64 `since:"3"`
}

func (*StopTask) opCode() Op                  { return OpStopTask }
func (c *StopTask) idempotencyTarget() string { return "share/" + string(c.Share) }

func (c *StopTask) apply(tx *Tx) (string, error) {
	if task := getRow(tx.running, string(c.Task)); task != nil && task.Share == c.Share {
		return string(c.Task), c.cancel(tx, task)
	}
	share, task, move := tx.Share(c.Share), tx.Task(c.Share), tx.Move(c.Share)
	switch {
	case share == nil:
		return "", notFoundError(cairn.KindShare, c.Share)
	case c.Overdue == 0 && tx.isPartOfServerMove(share, c.Task):
		return "", tx.checkServerNotMoving(share)
	case move.Running() && move.ID == c.Task:
		task = move.Task()
	case !task.Running():
		return "", wrapf(cairn.ErrPrecondition, "%s: no task is running", share.Ref())
	case task.ID != c.Task:
		return "", wrapf(cairn.ErrPrecondition, "%s: task %s is no longer running; task %s (%s) is", share.Ref(), c.Task, task.ID, task.Kind)
	case IsReplicating(task): // The data has changed, so only the wait can be cancelled.
		tx.endTask(task, cairn.TaskSucceeded, cairn.Fault{})
		return string(task.ID), nil
	}
	return string(task.ID), c.cancel(tx, task)
}

// CancelTask is like StopTask for whichever task is running. It remains only for replaying old
// logs.
type CancelTask struct{ Share cairn.ShareID }

func (*CancelTask) opCode() Op                  { return OpCancelTask }
func (c *CancelTask) idempotencyTarget() string { return "share/" + string(c.Share) }

func (c *CancelTask) apply(tx *Tx) (string, error) {
	next := StopTask{Share: c.Share}
	if task := tx.Task(c.Share); task.Running() {
		next.Task = task.ID
	}
	return next.apply(tx)
}

func (c *StopTask) cancel(tx *Tx, task *cairn.Task) error {
	switch op := OperationOf(task.Kind); {
	case task.Share == "" && !op.hasNoShare:
		return tx.cancelSubtasks(task)
	case op.CanBeCancelled():
		return op.cancel.apply(tx, task, c)
	case op.isExclusive:
		return tx.halfDoneError(task)
	}
	return notCancellableError(task)
}

// cancelByAborting cancels a task that can be undone in each of its steps.
func (tx *Tx) cancelByAborting(task *cairn.Task, _ *StopTask) error {
	tx.abortTask(task, cairn.TaskCancelled, cairn.Fault{})
	if isExclusiveTask(task) {
		tx.emitTaskCancelled(tx.Share(task.Share), task.Kind)
	}
	return nil
}

// cancelByRequest cancels a task by applying the opposite request, with all of its checks. undo
// returns that request, or nil if it is not safe.
func cancelByRequest(text string, undo func(*View, *cairn.Task) Command) cancellation {
	return cancellation{text, func(tx *Tx, task *cairn.Task, _ *StopTask) error {
		opposite := undo(tx.View, task)
		if opposite == nil || !tx.hasVersion(undoVersion) {
			return notCancellableError(task)
		}
		tx.endTask(task, cairn.TaskCancelled, cairn.Fault{})
		_, err := opposite.apply(tx)
		return err
	}}
}

// HasPointOfNoReturn reports whether a task of this kind can reach a step that cannot be undone.
func (o *Operation) HasPointOfNoReturn() bool { return o.noReturn != "none" }

// ReplacesData reports whether a task of this kind overwrites the data of its share.
func (o *Operation) ReplacesData() bool { return o.effect&replacesData != 0 }

func (tx *Tx) emitTaskCancelled(s *cairn.Share, kind cairn.TaskKind) {
	tx.emitEvent("task.cancelled", s.Project, s.Ref(), kind, s.Name)
}

func (v *View) halfDoneError(task *cairn.Task) error {
	return wrapf(cairn.ErrPrecondition, "%s: task %s (%s) may be half done and cannot be cancelled", v.Share(task.Share).Ref(), task.ID, task.Kind)
}

// cancelSubtasks cancels a task that spans several shares.
func (tx *Tx) cancelSubtasks(task *cairn.Task) error {
	if IsReplicating(tx.runningSubtask(task.ID)) {
		for _, part := range slices.Collect(scanIndex(tx.tasks, tasksByParent, ownerKey(task.ID))) {
			if _, err := (&StopTask{Share: part.Share, Task: part.ID}).apply(tx); err != nil {
				return err
			}
		}
		return nil
	}
	// Cancelling one group member's task cancels all of them.
	if part := tx.runningSubtask(task.ID); part != nil && isExclusiveTask(part) {
		_, err := (&StopTask{Share: part.Share, Task: part.ID}).apply(tx)
		return err
	}
	if !tx.hasVersion(undoVersion) || !OperationOf(task.Kind).CanBeCancelled() {
		return notCancellableError(task)
	}
	// The subtasks that have succeeded stay, because their shares may be in use.
	for _, part := range slices.Collect(scanIndex(tx.running, runningByParent, ownerKey(task.ID))) {
		if err := new(StopTask).cancel(tx, part); err != nil {
			return err
		}
	}
	return nil
}

func notCancellableError(task *cairn.Task) error {
	return wrapf(cairn.ErrPrecondition, "task %s (%s): cannot be cancelled; request the opposite change instead", task.ID, task.Kind)
}
