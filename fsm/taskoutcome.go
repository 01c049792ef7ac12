package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

// Most tasks store no steps. Such a task is done when the nodes have reached the desired state that
// it set, so its step and outcome are derived from the rows. The command that causes the outcome
// also stores it, because later commands change the rows again.

// markTasksDirty records that the running tasks of a share or group snapshot may have ended.
func (tx *Tx) markTasksDirty(owner string) {
	if n := len(tx.touched); n == 0 || tx.touched[n-1] != owner {
		tx.touched = append(tx.touched, owner)
	}
}

// endFinishedTasks ends the tasks that the command has completed or made impossible.
func (tx *Tx) endFinishedTasks() {
	// Repeat until nothing changes, because aborting a task may affect other tasks.
	for len(tx.touched) > 0 {
		owners := slices.Compact(slices.Sorted(slices.Values(tx.touched)))
		tx.touched = nil
		for _, owner := range owners {
			for _, task := range slices.Collect(scanIndex(tx.running, runningByOwner, ownerKey(owner))) {
				// Skip a task that has just ended together with its subtask.
				if getRow(tx.running, taskID(task)) != nil {
					tx.endTaskIfFinished(task)
				}
			}
		}
	}
}

func (tx *Tx) endTaskIfFinished(task *cairn.Task) {
	o := tx.deriveTaskState(task)
	if o.state == cairn.TaskRunning {
		return
	}
	if !o.fault.Healthy() {
		o.fault.At = tx.meta.At
	}
	if o.state == cairn.TaskSucceeded {
		tx.endTask(task, o.state, o.fault)
	} else {
		tx.abortTask(task, o.state, o.fault)
	}
}

// derivedTaskState is the state of a task as derived from the rows. The step and fault of a running
// task are never stored, so they can change without a command version.
type derivedTaskState struct {
	state cairn.TaskState
	step  string
	fault cairn.Fault
}

func runningTaskState[S ~string](step S, fault cairn.Fault) derivedTaskState {
	return derivedTaskState{cairn.TaskRunning, string(step), fault}
}

func failedTaskState(code cairn.FaultCode, format string, args ...any) derivedTaskState {
	return derivedTaskState{state: cairn.TaskFailed, fault: cairn.Fault{Code: code, Message: fmt.Sprintf(format, args...)}}
}

// succeedIf returns the succeeded state if done is set, and otherwise o.
func (o derivedTaskState) succeedIf(done bool) derivedTaskState {
	if done {
		return derivedTaskState{state: cairn.TaskSucceeded}
	}
	return o
}

// deriveTaskState derives the state of a task in the runningtasks table.
func (v *View) deriveTaskState(t *cairn.Task) derivedTaskState {
	op, s := OperationOf(t.Kind), v.Share(t.Share)
	switch {
	case op.hasNoShare:
	case t.Share == "":
		return runningTaskState(t.Step, t.Fault).succeedIf(v.runningSubtask(t.ID) == nil)
	case op.isRemoval && (s == nil || s.Bin.Closed): // The share is gone, or no longer exported.
		return derivedTaskState{state: cairn.TaskSucceeded}
	case !op.isRemoval && (s == nil || s.Deleted()):
		return failedTaskState(cairn.FaultMissing, "the share was deleted meanwhile")
	}
	return op.progress(v, t, s)
}

// storedProgress is the progress of a task whose runner stores its steps.
func storedProgress(_ *View, t *cairn.Task, s *cairn.Share) derivedTaskState {
	if s == nil {
		return runningTaskState(t.Step, t.Fault)
	}
	return runningTaskState(t.Step, cmp.Or(t.Fault, s.Fault))
}

// shareProgress returns a running state with the status and the fault of the share.
func (v *View) shareProgress(s *cairn.Share) derivedTaskState {
	return runningTaskState(cairn.ManilaStatus(s, v.Task(s.ID)), s.Fault)
}

// progressUntilServed is the progress of a task that succeeds when its share is served.
func (v *View) progressUntilServed(_ *cairn.Task, s *cairn.Share) derivedTaskState {
	return v.shareProgress(s).succeedIf(s.Fault.Healthy() && v.Replica(s.Active).Settled())
}

// DescribeTask returns a copy of a running task with Step, Fault, Blocked and WaitsFor derived from
// the current rows. It returns nil or an ended task unchanged.
func (v *View) DescribeTask(t *cairn.Task) *cairn.Task {
	if !t.Running() {
		return t
	}
	out, op, s := *t, OperationOf(t.Kind), v.Share(t.Share)
	switch part := v.runningSubtask(t.ID); {
	case part != nil && !isEndedByRunner(t):
		part = v.DescribeTask(part)
		out.Step, out.Fault, out.Blocked, out.WaitsFor = part.Step, v.subtaskFault(part), part.Blocked, part.WaitsFor
		return &out
	case v.moveOfTask(t) != nil:
		op = OperationOf(cairn.TaskMove)
	case isExclusiveTask(t) && s != nil:
		out.Step, out.Fault = cmp.Or(t.Step, cairn.ManilaStatus(s, t)), cmp.Or(s.Fault, t.Fault)
	default:
		o := v.deriveTaskState(t)
		out.Step, out.Fault = o.step, o.fault
	}
	if s == nil && !op.hasNoShare { // The task of a dry run has no rows.
		return &out
	}
	if op.describe != nil {
		op.describe(v, &out)
	}
	if out.WaitsFor = op.waitsFor(v, &out); IsReplicating(t) {
		out.WaitsFor = cmp.Or(v.nameNodesOf(v.standbysWithOldData(t)...), out.WaitsFor)
	}
	return &out
}
