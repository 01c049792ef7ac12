package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
)

func promoteOperation() *Operation {
	return &Operation{
		Kind:        cairn.TaskPromote,
		Runner:      RunByReplicas,
		Steps:       []string{"replication_change"},
		Activity:    "promoting",
		Outcome:     "available",
		requests:    []Command{&PromoteShare{}, &PromoteGroup{}},
		succeeds:    "the new active replica is served",
		noReturn:    "its first export",
		effect:      changesInPlace,
		lock:        &lock{allows: changesRules | readsData | harmless},
		isExclusive: true,
		waitsFor:    (*View).waitsForPromotion,
		permanent:   permanentFaults{[]cairn.FaultCode{cairn.FaultNoSpace, cairn.FaultUnsupport}, "is rolled back, like one that is overdue"},
		deadline:    &deadline{(*cairn.Task).Running, (*View).promotionTimeout, (*Tx).expirePromotion},
		abort:       (*Tx).cancelPromotion,
		cancel:      cancellation{"yes", (*Tx).stopPromotion},
		failover:    failoverReaction{text: "fails", nodeDown: (*Tx).rollBackFromDownTarget, takeover: (*Tx).failOvertakenPromotion},

		canRunWhileEncrypting: true,
	}
}

// PromoteShare makes a standby the active replica without data loss. The active replica is sealed
// (unexported, so that all writes stop), the standby fetches its last sync point, and then the
// roles change.
type PromoteShare struct {
	Share   cairn.ShareID
	Replica cairn.ReplicaID
	Task    cairn.TaskID
	// IsHandover is set if the cluster leaves the active replica because of a fault.
	IsHandover bool `json:",omitempty" since:"10"`
	// IsDrain is set if the cluster leaves the active replica because its node is draining.
	IsDrain bool `json:",omitempty" since:"11"`
}

func (*PromoteShare) opCode() Op                  { return OpPromoteShare }
func (c *PromoteShare) idempotencyTarget() string { return "share/" + string(c.Share) }

func (c *PromoteShare) apply(tx *Tx) (string, error) {
	if err := c.start(tx); err != nil {
		return "", err
	}
	if c.IsHandover {
		tx.recordRoleFailure(c.Share, tx.Share(c.Share).Active, cairn.RoleHandedOver)
	}
	return string(c.Task), tx.promoteSiblings(c.Share)
}

// start starts the promotion of this share alone.
func (c *PromoteShare) start(tx *Tx) error {
	if err := checkID(cairn.KindTask, c.Task); err != nil {
		return err
	}
	share, err := tx.shareIfTaskCanStart(c.Share, cairn.TaskPromote)
	if err != nil {
		return err
	}
	from, to := tx.Replica(share.Active), tx.Replica(c.Replica)
	if to == nil || to.Share != c.Share {
		return wrapf(cairn.ErrNotFound, "%s: has no replica %q", share.Ref(), c.Replica)
	}
	node := tx.Node(to.Node)
	switch clone := tx.cloneInProgressFrom(from); {
	case clone != nil && clone.CopyOf != "":
		return tx.copyInProgressError(share, clone)
	case to.ID == from.ID:
		return wrapf(cairn.ErrInvalid, "%s: is the active replica already", to.Ref())
	case to.Want.Presence != cairn.Present:
		return wrapf(cairn.ErrPrecondition, "%s: is being removed", to.Ref())
	case to.IsAsync:
		return wrapf(cairn.ErrPrecondition, "%s: is an asynchronous standby, which lacks the newest writes; only a forced promotion can make it active", to.Ref())
	case tx.Node(from.Node).State != cairn.NodeUp && tx.MirrorSet(share.ID) != nil:
		loss := "loses the acknowledged writes that this mirror has missed"
		if tx.MirrorSet(share.ID).CanTakeOver(to.ID) {
			loss = "loses no flushed write"
		}
		return cairn.CauseNeedsForce.Wrap(wrapf(cairn.ErrPrecondition, "%s: node %s with the active replica is down; wait for it, or force the promotion, which %s",
			share.Ref(), tx.Node(from.Node).Name, loss), share.Ref())
	case tx.Node(from.Node).State != cairn.NodeUp:
		return cairn.CauseNeedsForce.Wrap(wrapf(cairn.ErrPrecondition, "%s: node %s with the active replica is down; wait for it, or force the promotion, and the new one lacks what was written since the last sync",
			share.Ref(), tx.Node(from.Node).Name), share.Ref())
	case node.State != cairn.NodeUp:
		return wrapf(cairn.ErrPrecondition, "%s: its node %s is down", to.Ref(), node.Name)
	case !to.Corrupt.Healthy():
		return tx.corruptError(share, to)
	case to.State != cairn.ReplicaInSync:
		return wrapf(cairn.ErrPrecondition, "%s: is %s; wait until it is in_sync", to.Ref(), to.State)
	}
	if err := tx.checkPromotionCanSucceed(share, to); err != nil {
		return err
	}
	tx.startTask(share, &cairn.Task{ID: c.Task, Kind: cairn.TaskPromote, Replica: to.ID})
	tx.updateDesiredState(from, func(w *cairn.ReplicaWant) { w.Sealed = true })
	tx.emitEvent("share.promoting", share.Project, share.Ref(), share.Name, tx.Node(from.Node).Name, node.Name)
	tx.setDisplaced(share.ID, c.IsHandover || c.IsDrain)
	return nil
}

// isPromotionTarget reports whether the replica is the target of a running promotion, before or
// after the role change.
func (tx *Tx) isPromotionTarget(r *cairn.Replica) bool {
	task := tx.RunningPromotion(r.Share)
	return task != nil && task.Replica == r.ID
}

// advancePromotion takes the next step of a planned promotion if the state allows it. First the
// active replica stops writes and takes its last sync point. Then the standby receives that sync
// point. Finally the standby becomes active and serves clients.
func (tx *Tx) advancePromotion(id cairn.ShareID) {
	share, task := tx.Share(id), tx.RunningPromotion(id)
	if share == nil || task == nil {
		return
	}
	if tx.abortPromotion(task) {
		return
	}
	from, to := tx.Replica(share.Active), tx.Replica(task.Replica)
	last := from.Have.Sealed
	switch {
	case from.ID == to.ID:
		if to.Want.Revert == "" && to.Settled() && to.Have.Presence == cairn.Present {
			tx.finishPromotion(share, task, to)
		}
	case !from.Want.Sealed || !from.Settled() || last == "":
	case to.Want.SyncTo != last && tx.MirrorSet(id) == nil:
		tx.updateDesiredState(to, func(w *cairn.ReplicaWant) { w.SyncTo = last })
	default:
		tx.switchRolesIfCaughtUp(tx.linkedPromotions(task))
	}
}

// switchRolesIfCaughtUp makes the targets of the promotions active, but only if all of them have
// caught up.
func (tx *Tx) switchRolesIfCaughtUp(tasks []*cairn.Task) {
	for _, task := range tasks {
		if !tx.hasStandbyCaughtUp(tx.Replica(task.Replica), tx.Replica(tx.Share(task.Share).Active)) {
			return
		}
	}
	for _, task := range tasks {
		share := tx.Share(task.Share)
		tx.recordRollbackPoint(task)
		tx.switchActiveReplica(share, tx.Replica(task.Replica), cairn.Divergence{Base: tx.Replica(share.Active).Have.Sealed})
	}
}

// hasStandbyCaughtUp reports whether the active replica is sealed (all writes have stopped) and the
// standby has all its data and snapshots.
func (tx *Tx) hasStandbyCaughtUp(standby, active *cairn.Replica) bool {
	last := active.Have.Sealed
	hasData := standby.Want.SyncTo == last && standby.Have.Synced == last
	if tx.MirrorSet(active.Share) != nil {
		hasData = standby.State == cairn.ReplicaInSync
	}
	return active.Want.Sealed && active.Settled() && last != "" && hasData && standby.Settled() && tx.standbyHasActiveSnapshots(standby, active)
}

// standbyHasActiveSnapshots reports whether a standby has every snapshot that the active replica
// has or is about to take. It ignores snapshots that the active replica fails to take.
func (tx *Tx) standbyHasActiveSnapshots(standby, active *cairn.Replica) bool {
	for i := range tx.InstancesOn(active.ID) {
		instance := tx.Instance(i.Snapshot, standby.ID)
		if i.Want == cairn.Present && i.Fault.Healthy() && instance != nil && instance.Have != cairn.Present {
			return false
		}
	}
	return true
}

// finishPromotion ends a promotion whose new active replica serves clients, and dispatches the
// access rule changes that were queued during the promotion.
func (tx *Tx) finishPromotion(share *cairn.Share, task *cairn.Task, to *cairn.Replica) {
	state, event, detail := cairn.TaskSucceeded, "share.promoted", tx.Node(to.Node).Name
	if !task.Rollback.Healthy() {
		state, event, detail = cairn.TaskFailed, "share.promotion_failed", task.Rollback.Message
	}
	tx.endTask(task, state, task.Rollback)
	tx.resumeQueuedRules(share.ID)
	tx.recordFailedPromotion(share.ID)
	tx.emitEvent(event, share.Project, share.Ref(), share.Name, detail)
}

// promotionTimeoutFault returns the fault of a promotion that has timed out. Its message names the
// step that did not finish.
func (tx *Tx) promotionTimeoutFault(task *cairn.Task, after time.Duration) cairn.Fault {
	from, to := tx.Replica(tx.Share(task.Share).Active), tx.Replica(task.Replica)
	why := "node " + tx.Node(to.Node).Name + " has not received the last changes"
	switch {
	case !task.Fault.Healthy():
		why = task.Fault.Message
	case !from.Settled() || from.Have.Sealed == "":
		why = "node " + tx.Node(from.Node).Name + " has not stopped all writes"
	}
	return cairn.Fault{Code: cairn.FaultTimeout, At: tx.meta.At, Message: fmt.Sprintf("called off after %s, so that clients can write again: %s; nothing was changed", after, why)}
}

// cancelPromotion ends an unfinished promotion. If the roles have not changed yet, it also ends the
// linked promotions of other group members.
func (tx *Tx) cancelPromotion(task *cairn.Task, state cairn.TaskState, fault cairn.Fault) {
	linked := tx.linkedPromotions(task)
	tx.endPromotionAndAllowWrites(task, state, fault)
	if !fault.Healthy() {
		fault.Message = tx.Share(task.Share).Ref().String() + ": " + fault.Message
	}
	for _, other := range linked[1:] {
		tx.endPromotionAndAllowWrites(other, state, fault)
		if share := tx.Share(other.Share); state == cairn.TaskCancelled {
			tx.emitTaskCancelled(share, other.Kind)
		}
	}
}

// cancelPromotionsToFailedPool keeps clients from waiting until such a promotion is overdue.
func (tx *Tx) cancelPromotionsToFailedPool(pool *cairn.Pool) {
	if pool.Fault.Healthy() || !tx.hasVersion(RoleFailuresVersion) {
		return
	}
	for _, r := range slices.Collect(tx.ReplicasIn(pool.ID)) {
		if r.Role == cairn.RoleStandby && tx.isPromotionTarget(r) {
			message := "pool " + tx.poolLabel(pool) + ", which it was to go to, has failed; nothing was changed"
			tx.cancelPromotion(tx.Task(r.Share), cairn.TaskFailed, cairn.Fault{Code: pool.Fault.Code, At: tx.meta.At, Message: message})
		}
	}
}

// endPromotionAndAllowWrites ends one promotion and lets the active replica accept writes again.
func (tx *Tx) endPromotionAndAllowWrites(task *cairn.Task, state cairn.TaskState, fault cairn.Fault) {
	share := tx.Share(task.Share)
	tx.endTask(task, state, fault)
	tx.dispatchQueuedRules(share)
	tx.updateAllDesiredStates(task.Share, func(w *cairn.ReplicaWant) { w.Sealed, w.SyncTo = false, "" })
	tx.recordFailedPromotion(share.ID)
	if state == cairn.TaskFailed {
		tx.emitEvent("share.promotion_failed", share.Project, share.Ref(), share.Name, fault.Message)
	}
}

// A planned promotion can fail until its target serves clients. How the share returns to the
// original replica depends on how far the promotion got:
//
//	the roles have not changed       the active replica accepts writes again (cancelPromotion)
//	the target was never exported    the roles change back in one step
//	the target may have had writes   the promotion runs in reverse, so those writes move back

// CheckPoolCanExport returns an error if the replica's pool is known to be unable to serve its
// share.
func (v *View) CheckPoolCanExport(r *cairn.Replica) error {
	pool := v.Pool(r.Pool)
	if reason := cmp.Or(pool.Fault.Message, v.exportMismatch(v.Share(r.Share), pool)); reason != "" {
		return fmt.Errorf("pool %s/%s: %s", v.Node(pool.Node).Name, pool.Name, reason)
	}
	return nil
}

func (v *View) exportMismatch(share *cairn.Share, pool *cairn.Pool) string {
	fit := v.FitOf(share)
	return cmp.Or(fit.protocolMismatch(nil, pool), fit.fenceMismatch(nil, pool), fit.networkMismatch(v.Node(pool.Node), pool))
}

// checkPromotionCanSucceed rejects a promotion that would stop clients and then fail.
func (v *View) checkPromotionCanSucceed(share *cairn.Share, to *cairn.Replica) error {
	if !v.hasVersion(rollbackVersion) {
		return nil
	}
	if err := v.CheckPoolCanExport(to); err != nil {
		return wrapf(cairn.ErrPrecondition, "%s: cannot be promoted: %v", share.Ref(), err)
	}
	if code := share.Fault.Code; code == cairn.FaultPool || code == cairn.FaultMissing {
		return cairn.CauseNeedsForce.Wrap(wrapf(cairn.ErrPrecondition, "%s: the active replica cannot send its last changes: %s; repair it, or force the promotion", share.Ref(), share.Fault.Message),
			share.Ref())
	}
	return v.checkHostsCanFollow(share, to.Node)
}

// recordRollbackPoint stores the current active replica and its last sync point in the promotion's
// task, just before the roles change.
func (tx *Tx) recordRollbackPoint(task *cairn.Task) {
	if !tx.hasVersion(rollbackVersion) || !task.Rollback.Healthy() {
		return
	}
	row, active := *task, tx.Replica(tx.Share(task.Share).Active)
	row.Previous, row.Base = active.ID, active.Have.Sealed
	putRow(tx, tx.tasks, &row)
}

// abortPromotion ends a promotion whose last step failed in a way that a retry does not fix, and
// reports whether it did. Clients would otherwise wait until the promotion is overdue.
func (tx *Tx) abortPromotion(task *cairn.Task) bool {
	if !tx.hasVersion(rollbackVersion) {
		return false
	}
	active := tx.Share(task.Share).Active
	for _, r := range []*cairn.Replica{tx.Replica(task.Replica), tx.Replica(active)} {
		fault := r.Have.Fault
		if r.Have.Generation != r.Generation || !OperationOf(task.Kind).IsPermanent(fault.Code) {
			continue
		}
		fault.Message = "node " + tx.Node(r.Node).Name + ": " + fault.Message
		if active == task.Replica {
			return tx.rollBackPromotion(task, fault)
		}
		fault.Message += "; nothing was changed"
		tx.cancelPromotion(task, cairn.TaskFailed, fault)
		return true
	}
	return false
}

// targetWasNeverExported reports whether the target of a promotion has the active role but cannot
// have had writes. A node exports a replica only after the log has cleared Want.Revert.
func (v *View) targetWasNeverExported(task *cairn.Task) bool {
	want := v.Replica(task.Replica).Want
	return task.Base != "" && want.Revert == task.Base && want.Keep == (cairn.Divergence{})
}

// CanRollBackPromotion reports whether a running promotion whose roles have changed can return the
// share to the previous replica. A healthy target that may already be exported is not rolled back,
// because its promotion is about to succeed.
func (v *View) CanRollBackPromotion(task *cairn.Task) bool {
	to, previous := v.Replica(task.Replica), v.Replica(task.Previous)
	if !task.Rollback.Healthy() || previous == nil || previous.State != cairn.ReplicaInSync {
		return false
	}
	return v.targetWasNeverExported(task) || !to.Have.Fault.Healthy() && v.Node(to.Node).State == cairn.NodeUp
}

// rollBackPromotion starts to return the active role to the replica that had it before the
// promotion. It reports false if that is not possible. The task fails once the previous replica
// serves clients again.
func (tx *Tx) rollBackPromotion(task *cairn.Task, why cairn.Fault) bool {
	if !tx.CanRollBackPromotion(task) {
		return false
	}
	share, previous := tx.Share(task.Share), tx.Replica(task.Previous)
	node := tx.Node(previous.Node).Name
	tx.emitEvent("share.promotion_undone", share.Project, share.Ref(), share.Name, node, why.Message)
	why.Message += "; node " + node + " serves it again, and no data was lost"
	row := *task
	row.Replica, row.Previous, row.Group, row.Rollback = task.Previous, task.Replica, "", tx.mergeFault(cairn.Fault{}, why)
	row.Server = ""
	putRow(tx, tx.tasks, &row)
	if tx.targetWasNeverExported(task) {
		tx.switchActiveReplica(share, previous, cairn.Divergence{Base: task.Base})
	} else {
		tx.updateDesiredState(tx.Replica(task.Replica), func(w *cairn.ReplicaWant) { w.Sealed = true })
	}
	return true
}

// stopPromotionAfterSwitch handles StopTask for a promotion whose roles have already changed.
// overdue is 0 if an operator cancels it.
func (tx *Tx) stopPromotionAfterSwitch(task *cairn.Task, overdue time.Duration) error {
	to := tx.Replica(task.Replica)
	why := cairn.Fault{Code: cairn.FaultUnknown, Message: "was cancelled"}
	if overdue > 0 {
		why = cairn.Fault{Code: cairn.FaultTimeout, Message: fmt.Sprintf("node %s did not serve it within %s", tx.Node(to.Node).Name, overdue)}
	}
	if !to.Have.Fault.Healthy() {
		why.Message += ": " + to.Have.Fault.Message
	}
	if tx.rollBackPromotion(task, why) {
		return nil
	}
	return wrapf(cairn.ErrPrecondition, "%s: replica %s is already active, so the promotion cannot be cancelled", tx.Share(task.Share).Ref(), task.Replica)
}

func (c *PromoteGroup) task(tx *Tx, _ string) taskSpec {
	return tx.newGroupTaskSpec(cairn.TaskPromote, c.Group, tx.runningExclusiveTaskSpec)
}

// RunningPromotion returns the task of the share's planned promotion, or nil.
func (v *View) RunningPromotion(id cairn.ShareID) *cairn.Task {
	return v.runningExclusiveTask(id, cairn.TaskPromote)
}

func (v *View) waitsForPromotion(t *cairn.Task) string {
	if active := v.Replica(v.Share(t.Share).Active); !active.Settled() {
		return v.nameNodesOf(active)
	}
	return v.nameNodesOf(v.Replica(t.Replica))
}

func (tx *Tx) stopPromotion(task *cairn.Task, c *StopTask) error {
	switch overdue := time.Duration(c.Overdue); {
	case tx.Share(task.Share).Active == task.Replica:
		return tx.stopPromotionAfterSwitch(task, overdue)
	case overdue > 0:
		tx.cancelPromotion(task, cairn.TaskFailed, tx.promotionTimeoutFault(task, overdue))
		return nil
	}
	return tx.cancelByAborting(task, c)
}

func (tx *Tx) rollBackFromDownTarget(task *cairn.Task, why cairn.Fault) {
	if tx.Share(task.Share).Active == task.Replica {
		tx.rollBackPromotion(task, why)
	}
}

func (tx *Tx) failOvertakenPromotion(task *cairn.Task, to *cairn.Replica) {
	tx.cancelPromotion(task, cairn.TaskFailed, cairn.Fault{Code: cairn.FaultNodeDown, At: tx.meta.At, Message: "node " + tx.Node(to.Node).Name + " took over meanwhile"})
}

func (v *View) promotionTimeout(t *cairn.Task, pause time.Duration) time.Duration {
	switch {
	case v.Share(t.Share).Active != t.Replica:
		return pause
	case !v.CanRollBackPromotion(t):
		return 0
	case !t.Fault.Healthy(): // Leave time for the rollback.
		return pause / 4
	}
	return pause
}

func (tx *Tx) expirePromotion(t *cairn.Task, after time.Duration) error {
	_, err := (&StopTask{Share: t.Share, Task: t.ID, Overdue: int64(after)}).apply(tx)
	return err
}
