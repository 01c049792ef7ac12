package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

// Most tasks have no steps of their own: they are done when the rows that they changed have
// converged. This file derives their step and outcome from those rows. Only the outcome is stored,
// by the command that causes it, because later commands change the rows again.

// touch notes that the running tasks of a share or group snapshot may have ended.
func (tx *Tx) touch(owner string) {
	if n := len(tx.touched); n == 0 || tx.touched[n-1] != owner {
		tx.touched = append(tx.touched, owner)
	}
}

// settleTasks ends the tasks that the command has completed or made impossible.
func (tx *Tx) settleTasks() {
	for len(tx.touched) > 0 { // abortTask may change further rows
		owners := slices.Compact(slices.Sorted(slices.Values(tx.touched)))
		tx.touched = nil
		for _, owner := range owners {
			for _, task := range slices.Collect(tx.running.by(runningByOwner, ownerKey(owner))) {
				if tx.running.get(taskID(task)) != nil { // else it has ended with a part
					tx.settleRunning(task)
				}
			}
		}
	}
}

func (tx *Tx) settleRunning(task *cairn.Task) {
	o := tx.observe(task)
	if o.state == cairn.TaskRunning {
		return
	}
	if !o.fault.Healthy() {
		o.fault.At = tx.meta.At
	}
	if isDriven(task) {
		tx.abortTask(task, o.state, o.fault)
	} else {
		tx.endTask(task, o.state, o.fault)
	}
}

// failSnapshotTask ends the task of a new snapshot that is about to be deleted, with a reason that
// no row keeps.
func (tx *Tx) failSnapshotTask(snap *cairn.Snapshot, code cairn.FaultCode, message string) {
	key := runningKey(&cairn.Task{Kind: cairn.TaskSnapshot, Share: snap.Share, Subject: string(snap.ID)})
	if task := first(tx.running.by(runningByOwner, key)); task != nil {
		tx.endTask(task, cairn.TaskFailed, cairn.Fault{Code: code, Message: message, At: tx.meta.At})
	}
}

// observation is what the rows show of a task. step and fault of a running task are never stored,
// so they can change without a command version.
type observation struct {
	state cairn.TaskState
	step  string
	fault cairn.Fault
}

func waiting[S ~string](step S, fault cairn.Fault) observation {
	return observation{cairn.TaskRunning, string(step), fault}
}

func failed(code cairn.FaultCode, format string, args ...any) observation {
	return observation{state: cairn.TaskFailed, fault: cairn.Fault{Code: code, Message: fmt.Sprintf(format, args...)}}
}

// until returns o, or success if the task is done.
func (o observation) until(done bool) observation {
	if done {
		return observation{state: cairn.TaskSucceeded}
	}
	return o
}

// observe derives the state of a task of the table runningtasks.
func (v *View) observe(t *cairn.Task) observation {
	s := v.Share(t.Share)
	switch {
	case t.Kind == cairn.TaskGroupSnapshot:
		return v.observeGroupSnapshot(v.GroupSnapshot(cairn.GroupSnapshotID(t.Subject)))
	case t.Share == "":
		return waiting(t.Step, t.Fault).until(!isDriven(t) && v.runningPart(t.ID) == nil)
	case t.Kind == cairn.TaskDelete, t.Kind == cairn.TaskDeleteSnapshot, t.Kind == cairn.TaskDeny, t.Kind == cairn.TaskRemoveReplica, t.Kind == cairn.TaskPassword:
		if s == nil || s.Bin.Closed { // nothing of it is served any more
			return observation{state: cairn.TaskSucceeded}
		}
		return v.observeRemoval(t, s)
	case s == nil || s.Deleted():
		return failed(cairn.FaultMissing, "the share was deleted meanwhile")
	}
	status, active := waiting(cairn.ManilaStatus(s, v.Task(s.ID)), s.Fault), v.Replica(s.Active)
	switch t.Kind {
	case cairn.TaskCreate, cairn.TaskClone:
		return status.until(s.Status == cairn.StatusAvailable)
	case cairn.TaskUndelete, cairn.TaskFailover:
		return status.until(s.Fault.Healthy() && active.Settled())
	case cairn.TaskRetype: // in place; otherwise it is a move
		return status.until(true)
	case cairn.TaskSnapshot:
		snap := v.Snapshot(cairn.SnapshotID(t.Subject))
		if snap == nil || snap.Status == cairn.StatusDeleting {
			return failed(cairn.FaultMissing, "was deleted before it was complete")
		}
		return waiting(snap.Status, cmp.Or(snap.Fault, s.Fault)).until(snap.Status == cairn.StatusAvailable)
	case cairn.TaskAddReplica, cairn.TaskResync:
		return v.observeStandby(t, v.Replica(cairn.ReplicaID(t.Subject)))
	case cairn.TaskAllow:
		rule := v.Rule(cairn.RuleID(t.Subject))
		if rule == nil || rule.State.Denied() {
			return failed(cairn.FaultMissing, "the rule or attachment was removed meanwhile")
		}
		if o := observeRules(s, rule); o.state != cairn.TaskSucceeded || !s.Volume() {
			return o
		}
		// An attachment that existed already has no address while the volume changes roles.
		return status.until(active.Settled() && active.Want.Revert == "" && !active.Want.Sealed)
	case cairn.TaskSetAccess:
		return observeRules(s, slices.Collect(v.RulesOf(s.ID, cairn.SnapshotID(t.Subject)))...)
	case cairn.TaskTransfer:
		return waiting(applyingRules, s.Fault).until(!slices.ContainsFunc(slices.Collect(v.allRulesOf(s.ID)), func(r *cairn.AccessRule) bool {
			return hasLogin(r) && isUpdating(r)
		}))
	}
	return waiting(t.Step, cmp.Or(t.Fault, s.Fault))
}

// observeRemoval covers the tasks that take something away from a share that still exists.
func (v *View) observeRemoval(t *cairn.Task, s *cairn.Share) observation {
	deleting, rule := waiting(cairn.StatusDeleting, s.Fault), v.Rule(cairn.RuleID(t.Subject))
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
		return deleting.until(snap == nil)
	case t.Kind == cairn.TaskRemoveReplica:
		r := v.Replica(cairn.ReplicaID(t.Subject))
		if r != nil {
			deleting.fault = r.Have.Fault
		}
		return deleting.until(r == nil)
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
			return failed(cairn.FaultExport, "the rule for %s %s cannot be applied", rule.Kind, rule.Who)
		}
		done = done && rule.State == cairn.RuleActive
	}
	return waiting(applyingRules, s.Fault).until(done)
}

// isUpdating reports whether a node may still enforce the rule with its previous password.
func isUpdating(r *cairn.AccessRule) bool {
	return r.State == cairn.RuleQueuedToUpdate || r.State == cairn.RuleUpdating || r.State == cairn.RuleApplying
}

func (v *View) observeStandby(t *cairn.Task, r *cairn.Replica) observation {
	switch {
	case r == nil || r.Want.Presence != cairn.Present:
		return failed(cairn.FaultMissing, "the replica was removed meanwhile")
	case !r.Corrupt.Healthy() && !r.Want.Discard:
		return failed(cairn.FaultCorrupt, "%s", r.Corrupt.Message)
	}
	return waiting(r.State, r.Have.Fault).until(r.State != cairn.ReplicaOutOfSync && (t.Kind == cairn.TaskAddReplica || r.Settled()))
}

func (v *View) observeGroupSnapshot(of *cairn.GroupSnapshot) observation {
	switch {
	case of == nil:
		return failed(cairn.FaultMissing, "was deleted before it was complete")
	case of.State == cairn.GroupSnapshotError:
		return observation{state: cairn.TaskFailed, fault: of.Fault}
	}
	return waiting(of.State, cairn.Fault{}).until(of.State == cairn.GroupSnapshotAvailable)
}

// Describe returns the task with the Step, Fault and Blocked that the rows show now. It returns an
// ended task, and nil, unchanged.
func (v *View) Describe(t *cairn.Task) *cairn.Task {
	if !t.Running() {
		return t
	}
	out, s, move := *t, v.Share(t.Share), v.Move(t.Share)
	switch part := v.runningPart(t.ID); {
	case part != nil && !isDriven(t):
		part = v.Describe(part)
		out.Step, out.Fault, out.Blocked = part.Step, v.partFault(part), part.Blocked
	case t.Kind == cairn.TaskRebalance:
		v.describeRebalance(&out)
	case move.Running() && move.ID == t.ID:
		out.Step = string(v.StepOf(move))
		out.Blocked = out.Step == string(MoveHeld)
		if promotion := v.Task(t.Share); v.MoveRests(move) != 0 && promotion.State == cairn.TaskFailed {
			out.Fault, out.Blocked = promotion.Fault, true
		}
	case isExclusive(t) && s != nil:
		out.Step, out.Fault = cmp.Or(t.Step, cairn.ManilaStatus(s, t)), cmp.Or(s.Fault, t.Fault)
	default:
		o := v.observe(t)
		out.Step, out.Fault = o.step, o.fault
	}
	if s != nil && s.Status == cairn.StatusCreating && s.Fault.Code.IsPermanent() {
		out.Blocked = t.Kind == cairn.TaskCreate || t.Kind == cairn.TaskClone || t.Kind == cairn.TaskManage
	}
	return &out
}
