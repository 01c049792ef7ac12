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
	if isRunByNodeReconciler(task) {
		tx.abortTask(task, o.state, o.fault)
	} else {
		tx.endTask(task, o.state, o.fault)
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
	s := v.Share(t.Share)
	switch {
	case t.Kind == cairn.TaskGroupSnapshot:
		return v.deriveGroupSnapshotTaskState(v.GroupSnapshot(cairn.GroupSnapshotID(t.Subject)))
	case t.Share == "":
		return runningTaskState(t.Step, t.Fault).succeedIf(!isRunByNodeReconciler(t) && v.runningSubtask(t.ID) == nil)
	case t.Kind == cairn.TaskDelete, t.Kind == cairn.TaskDeleteSnapshot, t.Kind == cairn.TaskDeny, t.Kind == cairn.TaskRemoveReplica, t.Kind == cairn.TaskPassword:
		// A removal is complete once the share is gone or no longer exported.
		if s == nil || s.Bin.Closed {
			return derivedTaskState{state: cairn.TaskSucceeded}
		}
		return v.deriveRemovalTaskState(t, s)
	case s == nil || s.Deleted():
		return failedTaskState(cairn.FaultMissing, "the share was deleted meanwhile")
	case t.Kind == cairn.TaskScrub && v.MirrorSet(s.ID) == nil:
		return derivedTaskState{state: cairn.TaskCancelled}
	}
	status, active := runningTaskState(cairn.ManilaStatus(s, v.Task(s.ID)), s.Fault), v.Replica(s.Active)
	switch t.Kind {
	case cairn.TaskCreate, cairn.TaskClone:
		return status.succeedIf(s.Status == cairn.StatusAvailable)
	case cairn.TaskUndelete, cairn.TaskFailover:
		return status.succeedIf(s.Fault.Healthy() && active.Settled())
	case cairn.TaskRetype: // A retype that moves the share is recorded as a move.
		return v.deriveRetypeTaskState(s)
	case cairn.TaskSnapshot:
		snap := v.Snapshot(cairn.SnapshotID(t.Subject))
		if snap == nil || snap.Status == cairn.StatusDeleting {
			return failedTaskState(cairn.FaultMissing, "was deleted before it was complete")
		}
		return runningTaskState(snap.Status, cmp.Or(snap.Fault, s.Fault)).succeedIf(snap.Status == cairn.StatusAvailable)
	case cairn.TaskAddReplica, cairn.TaskResync:
		return v.deriveStandbyTaskState(t, v.Replica(cairn.ReplicaID(t.Subject)))
	case cairn.TaskAllow:
		rule := v.Rule(cairn.RuleID(t.Subject))
		if rule == nil || rule.State.Denied() {
			return failedTaskState(cairn.FaultMissing, "the rule or attachment was removed meanwhile")
		}
		if o := deriveRuleTaskState(s, rule); o.state != cairn.TaskSucceeded || !s.IsVolume() {
			return o
		}
		// Also wait for any change of the volume's active replica, during which an existing
		// attachment has no address.
		return status.succeedIf(active.Settled() && active.Want.Revert == "" && !active.Want.Sealed)
	case cairn.TaskSetAccess:
		return deriveRuleTaskState(s, slices.Collect(v.RulesOf(s.ID, cairn.SnapshotID(t.Subject)))...)
	case cairn.TaskTransfer:
		return runningTaskState(applyingRules, s.Fault).succeedIf(!slices.ContainsFunc(slices.Collect(v.allRulesOf(s.ID)), func(r *cairn.AccessRule) bool {
			return hasLogin(r) && mayUseOldPassword(r)
		}))
	}
	return runningTaskState(t.Step, cmp.Or(t.Fault, s.Fault))
}

// deriveRemovalTaskState derives the state of a task that deletes a share or removes something from
// it, while the share still exists.
func (v *View) deriveRemovalTaskState(t *cairn.Task, s *cairn.Share) derivedTaskState {
	deleting, rule := runningTaskState(cairn.StatusDeleting, s.Fault), v.Rule(cairn.RuleID(t.Subject))
	switch {
	case t.Kind == cairn.TaskDelete && !s.Deleted():
		return derivedTaskState{state: cairn.TaskCancelled}
	case t.Kind == cairn.TaskDelete:
		return deleting
	case t.Kind == cairn.TaskDeleteSnapshot:
		snap := v.Snapshot(cairn.SnapshotID(t.Subject))
		if snap != nil {
			deleting.fault = cmp.Or(snap.Fault, s.Fault)
		}
		return deleting.succeedIf(snap == nil)
	case t.Kind == cairn.TaskRemoveReplica:
		r := v.Replica(cairn.ReplicaID(t.Subject))
		if r != nil {
			deleting.fault = r.Have.Fault
		}
		return deleting.succeedIf(r == nil)
	case rule == nil:
		return derivedTaskState{state: cairn.TaskSucceeded}
	case t.Kind == cairn.TaskDeny && !rule.State.Denied():
		return derivedTaskState{state: cairn.TaskCancelled}
	}
	return deriveRuleTaskState(s, rule)
}

// DescribeTask returns a copy of a running task with Step, Fault and Blocked derived from the
// current rows. It returns nil or an ended task unchanged.
func (v *View) DescribeTask(t *cairn.Task) *cairn.Task {
	if !t.Running() {
		return t
	}
	out, s, move := *t, v.Share(t.Share), v.Move(t.Share)
	switch part := v.runningSubtask(t.ID); {
	case part != nil && !isRunByNodeReconciler(t):
		part = v.DescribeTask(part)
		out.Step, out.Fault, out.Blocked = part.Step, v.subtaskFault(part), part.Blocked
	case t.Kind == cairn.TaskRebalance:
		v.fillRebalanceProgress(&out)
	case move.Running() && move.ID == t.ID:
		out.Step = string(v.StepOf(move))
		out.Blocked = out.Step == string(MoveHeld)
		if promotion := v.Task(t.Share); v.MoveCooldownEnd(move) != 0 && promotion.State == cairn.TaskFailed {
			out.Fault, out.Blocked = promotion.Fault, true
		}
	case isExclusiveTask(t) && s != nil:
		out.Step, out.Fault = cmp.Or(t.Step, cairn.ManilaStatus(s, t)), cmp.Or(s.Fault, t.Fault)
	default:
		o := v.deriveTaskState(t)
		out.Step, out.Fault = o.step, o.fault
	}
	if s != nil && s.Status == cairn.StatusCreating && s.Fault.Code.IsPermanent() {
		out.Blocked = t.Kind == cairn.TaskCreate || t.Kind == cairn.TaskClone || t.Kind == cairn.TaskManage
	}
	return &out
}
