package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

// Most tasks have no stored steps: they are done when the rows that they changed have converged.
// This file derives their step and outcome from those rows. The command that causes the outcome
// also stores it, because later commands change the rows again.

// markTasksDirty records that the running tasks of a share or group snapshot may have ended.
func (tx *Tx) markTasksDirty(owner string) {
	if n := len(tx.touched); n == 0 || tx.touched[n-1] != owner {
		tx.touched = append(tx.touched, owner)
	}
}

// endFinishedTasks ends the tasks that the command has completed or made impossible.
func (tx *Tx) endFinishedTasks() {
	for len(tx.touched) > 0 { // Aborting a task may change further rows.
		owners := slices.Compact(slices.Sorted(slices.Values(tx.touched)))
		tx.touched = nil
		for _, owner := range owners {
			for _, task := range slices.Collect(tx.running.scanIndex(runningByOwner, ownerKey(owner))) {
				if tx.running.get(taskID(task)) != nil { // The task may have ended together with a subtask.
					tx.endTaskIfFinished(task)
				}
			}
		}
	}
}

func (tx *Tx) endTaskIfFinished(task *cairn.Task) {
	o := tx.observeTask(task)
	if o.state == cairn.TaskRunning {
		return
	}
	if !o.fault.Healthy() {
		o.fault.At = tx.meta.At
	}
	if isActorDriven(task) {
		tx.abortTask(task, o.state, o.fault)
	} else {
		tx.endTask(task, o.state, o.fault)
	}
}

// failSnapshotTask fails the task of a new snapshot that is about to be deleted. The reason cannot
// be derived from the rows later.
func (tx *Tx) failSnapshotTask(snap *cairn.Snapshot, code cairn.FaultCode, message string) {
	key := runningTaskKey(&cairn.Task{Kind: cairn.TaskSnapshot, Share: snap.Share, Subject: string(snap.ID)})
	if task := first(tx.running.scanIndex(runningByOwner, key)); task != nil {
		tx.endTask(task, cairn.TaskFailed, cairn.Fault{Code: code, Message: message, At: tx.meta.At})
	}
}

// observation is the state of a task as derived from the rows. The step and fault of a running task
// are never stored, so they can change without a command version.
type observation struct {
	state cairn.TaskState
	step  string
	fault cairn.Fault
}

func runningObservation[S ~string](step S, fault cairn.Fault) observation {
	return observation{cairn.TaskRunning, string(step), fault}
}

func failedObservation(code cairn.FaultCode, format string, args ...any) observation {
	return observation{state: cairn.TaskFailed, fault: cairn.Fault{Code: code, Message: fmt.Sprintf(format, args...)}}
}

// succeedIf returns a successful observation if done is set, and otherwise o.
func (o observation) succeedIf(done bool) observation {
	if done {
		return observation{state: cairn.TaskSucceeded}
	}
	return o
}

// observeTask derives the state of a task in the runningtasks table.
func (v *View) observeTask(t *cairn.Task) observation {
	s := v.Share(t.Share)
	switch {
	case t.Kind == cairn.TaskGroupSnapshot:
		return v.observeGroupSnapshot(v.GroupSnapshot(cairn.GroupSnapshotID(t.Subject)))
	case t.Share == "":
		return runningObservation(t.Step, t.Fault).succeedIf(!isActorDriven(t) && v.runningSubtask(t.ID) == nil)
	case t.Kind == cairn.TaskDelete, t.Kind == cairn.TaskDeleteSnapshot, t.Kind == cairn.TaskDeny, t.Kind == cairn.TaskRemoveReplica, t.Kind == cairn.TaskPassword:
		if s == nil || s.Bin.Closed { // The share is no longer served.
			return observation{state: cairn.TaskSucceeded}
		}
		return v.observeRemoval(t, s)
	case s == nil || s.Deleted():
		return failedObservation(cairn.FaultMissing, "the share was deleted meanwhile")
	}
	status, active := runningObservation(cairn.ManilaStatus(s, v.Task(s.ID)), s.Fault), v.Replica(s.Active)
	switch t.Kind {
	case cairn.TaskCreate, cairn.TaskClone:
		return status.succeedIf(s.Status == cairn.StatusAvailable)
	case cairn.TaskUndelete, cairn.TaskFailover:
		return status.succeedIf(s.Fault.Healthy() && active.Settled())
	case cairn.TaskRetype: // This is an in-place retype; other retypes are moves.
		return status.succeedIf(true)
	case cairn.TaskSnapshot:
		snap := v.Snapshot(cairn.SnapshotID(t.Subject))
		if snap == nil || snap.Status == cairn.StatusDeleting {
			return failedObservation(cairn.FaultMissing, "was deleted before it was complete")
		}
		return runningObservation(snap.Status, cmp.Or(snap.Fault, s.Fault)).succeedIf(snap.Status == cairn.StatusAvailable)
	case cairn.TaskAddReplica, cairn.TaskResync:
		return v.observeStandby(t, v.Replica(cairn.ReplicaID(t.Subject)))
	case cairn.TaskAllow:
		rule := v.Rule(cairn.RuleID(t.Subject))
		if rule == nil || rule.State.Denied() {
			return failedObservation(cairn.FaultMissing, "the rule or attachment was removed meanwhile")
		}
		if o := observeRules(s, rule); o.state != cairn.TaskSucceeded || !s.IsVolume() {
			return o
		}
		// An existing attachment has no address while the volume's active replica changes.
		return status.succeedIf(active.Settled() && active.Want.Revert == "" && !active.Want.Sealed)
	case cairn.TaskSetAccess:
		return observeRules(s, slices.Collect(v.RulesOf(s.ID, cairn.SnapshotID(t.Subject)))...)
	case cairn.TaskTransfer:
		return runningObservation(applyingRules, s.Fault).succeedIf(!slices.ContainsFunc(slices.Collect(v.allRulesOf(s.ID)), func(r *cairn.AccessRule) bool {
			return hasLogin(r) && isUpdating(r)
		}))
	}
	return runningObservation(t.Step, cmp.Or(t.Fault, s.Fault))
}

// observeRemoval derives the state of a task that deletes a share or removes something from it,
// while the share still exists.
func (v *View) observeRemoval(t *cairn.Task, s *cairn.Share) observation {
	deleting, rule := runningObservation(cairn.StatusDeleting, s.Fault), v.Rule(cairn.RuleID(t.Subject))
	switch {
	case t.Kind == cairn.TaskDelete && !s.Deleted():
		return observation{state: cairn.TaskCancelled}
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
		return observation{state: cairn.TaskSucceeded}
	case t.Kind == cairn.TaskDeny && !rule.State.Denied():
		return observation{state: cairn.TaskCancelled}
	}
	return observeRules(s, rule)
}

const applyingRules = "rules are being applied"

func observeRules(s *cairn.Share, rules ...*cairn.AccessRule) observation {
	done := true
	for _, rule := range rules {
		if rule.State == cairn.RuleError {
			return failedObservation(cairn.FaultExport, "the rule for %s %s cannot be applied", rule.Kind, rule.Who)
		}
		done = done && rule.State == cairn.RuleActive
	}
	return runningObservation(applyingRules, s.Fault).succeedIf(done)
}

// isUpdating reports whether a node may still enforce the rule with its previous password.
func isUpdating(r *cairn.AccessRule) bool {
	return r.State == cairn.RuleQueuedToUpdate || r.State == cairn.RuleUpdating || r.State == cairn.RuleApplying
}

func (v *View) observeStandby(t *cairn.Task, r *cairn.Replica) observation {
	switch {
	case r == nil || r.Want.Presence != cairn.Present:
		return failedObservation(cairn.FaultMissing, "the replica was removed meanwhile")
	case !r.Corrupt.Healthy() && !r.Want.Discard:
		return failedObservation(cairn.FaultCorrupt, "%s", r.Corrupt.Message)
	}
	return runningObservation(r.State, r.Have.Fault).succeedIf(r.State != cairn.ReplicaOutOfSync && (t.Kind == cairn.TaskAddReplica || r.Settled()))
}

func (v *View) observeGroupSnapshot(groupSnap *cairn.GroupSnapshot) observation {
	switch {
	case groupSnap == nil:
		return failedObservation(cairn.FaultMissing, "was deleted before it was complete")
	case groupSnap.State == cairn.GroupSnapshotError:
		return observation{state: cairn.TaskFailed, fault: groupSnap.Fault}
	}
	return runningObservation(groupSnap.State, cairn.Fault{}).succeedIf(groupSnap.State == cairn.GroupSnapshotAvailable)
}

// DescribeTask returns a copy of a running task with Step, Fault and Blocked derived from the
// current rows. It returns nil or an ended task unchanged.
func (v *View) DescribeTask(t *cairn.Task) *cairn.Task {
	if !t.Running() {
		return t
	}
	out, s, move := *t, v.Share(t.Share), v.Move(t.Share)
	switch part := v.runningSubtask(t.ID); {
	case part != nil && !isActorDriven(t):
		part = v.DescribeTask(part)
		out.Step, out.Fault, out.Blocked = part.Step, v.subtaskFault(part), part.Blocked
	case t.Kind == cairn.TaskRebalance:
		v.describeRebalance(&out)
	case move.Running() && move.ID == t.ID:
		out.Step = string(v.StepOf(move))
		out.Blocked = out.Step == string(MoveHeld)
		if promotion := v.Task(t.Share); v.MoveCooldownEnd(move) != 0 && promotion.State == cairn.TaskFailed {
			out.Fault, out.Blocked = promotion.Fault, true
		}
	case isExclusive(t) && s != nil:
		out.Step, out.Fault = cmp.Or(t.Step, cairn.ManilaStatus(s, t)), cmp.Or(s.Fault, t.Fault)
	default:
		o := v.observeTask(t)
		out.Step, out.Fault = o.step, o.fault
	}
	if s != nil && s.Status == cairn.StatusCreating && s.Fault.Code.IsPermanent() {
		out.Blocked = t.Kind == cairn.TaskCreate || t.Kind == cairn.TaskClone || t.Kind == cairn.TaskManage
	}
	return &out
}
