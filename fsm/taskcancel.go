package fsm

import (
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
)

// StopTask cancels a task of a share, if that is still possible. It can cancel:
//   - an unfinished resize;
//   - a promotion whose target does not serve clients yet;
//   - a move whose replicas have not changed roles;
//   - a revert that has not started;
//   - a manage task, which leaves the storage object under its original name.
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
		return string(c.Task), tx.cancelTask(task)
	}
	share, task, move := tx.Share(c.Share), tx.Task(c.Share), tx.Move(c.Share)
	switch {
	case share == nil:
		return "", notFoundError(cairn.KindShare, c.Share)
	case c.Overdue == 0 && tx.isPartOfServerMove(share, c.Task):
		return "", tx.checkServerNotMoving(share)
	case move.Running() && move.ID == c.Task:
		if err := tx.cancelMove(share, move); err != nil {
			return "", err
		}
		tx.emitEvent("task.cancelled", share.Project, share.Ref(), cairn.TaskMove, share.Name)
		return string(move.ID), nil
	case !task.Running():
		return "", wrapf(cairn.ErrPrecondition, "%s: no task is running", share.Ref())
	case task.ID != c.Task:
		return "", wrapf(cairn.ErrPrecondition, "%s: task %s is no longer running; task %s (%s) is", share.Ref(), c.Task, task.ID, task.Kind)
	case IsReplicating(task): // The data has changed, so only the wait can be cancelled.
		tx.endTask(task, cairn.TaskSucceeded, cairn.Fault{})
		return string(task.ID), nil
	}
	row := *share
	switch task.Kind {
	case cairn.TaskExtend, cairn.TaskShrink:
		if err := tx.checkCanCancelExtension(share, task); err != nil {
			return "", err
		}
		tx.endTask(task, cairn.TaskCancelled, cairn.Fault{})
		tx.undoResize(&row, task)
	case cairn.TaskRestore, cairn.TaskImport:
		// A host could otherwise attach the volume before its node has stopped writing.
		if IsOverwrite(task) && task.Attempts > 0 {
			return "", wrapf(cairn.ErrPrecondition, "%s: task %s (%s) may be half done and cannot be cancelled", share.Ref(), task.ID, task.Kind)
		}
		tx.abortTask(task, cairn.TaskCancelled, cairn.Fault{})
	case cairn.TaskManage:
		if err := transitionStatus(row.Ref(), &row.Status, cairn.StatusDeleting); err != nil {
			return "", err
		}
		row.Group = ""
		putRow(tx, tx.shares, &row)
		tx.endTask(task, cairn.TaskCancelled, cairn.Fault{})
		if active := tx.Replica(row.Active); !wasAdoptedFromOrphan(active) {
			tx.requestUnmanageOfReplicas(row.ID, active.Want.Adopt)
		} else if err := tx.cancelOrphanAdoption(&row); err != nil {
			return "", err
		}
	case cairn.TaskPromote:
		if row.Active == task.Replica {
			return string(task.ID), tx.stopPromotionAfterSwitch(task, time.Duration(c.Overdue))
		}
		if c.Overdue > 0 {
			tx.cancelPromotion(task, cairn.TaskFailed, tx.promotionTimeoutFault(task, time.Duration(c.Overdue)))
			return string(task.ID), nil
		}
		tx.cancelPromotion(task, cairn.TaskCancelled, cairn.Fault{})
	default:
		if !tx.abortRevert(share.ID, cairn.TaskCancelled, cairn.Fault{}) {
			return "", wrapf(cairn.ErrPrecondition, "%s: task %s (%s) may be half done and cannot be cancelled", share.Ref(), task.ID, task.Kind)
		}
	}
	tx.emitEvent("task.cancelled", row.Project, row.Ref(), task.Kind, row.Name)
	return string(task.ID), nil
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

// cancelTask cancels a task in the runningtasks table.
func (tx *Tx) cancelTask(task *cairn.Task) error {
	if isRunByNodeReconciler(task) {
		tx.abortTask(task, cairn.TaskCancelled, cairn.Fault{})
		return nil
	}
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
	return wrapf(cairn.ErrPrecondition, "task %s (%s): cannot be cancelled; request the opposite change instead", task.ID, task.Kind)
}
