package fsm

import (
	"cmp"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
)

// A planned promotion can fail until its target serves clients. How the share returns to the
// original replica depends on how far the promotion got:
//
//	the roles have not changed       the active replica accepts writes again (cancelPromotion)
//	the target was never exported    the roles change back in one step
//	the target may have had writes   the promotion runs in reverse, so those writes move back

// CheckPoolCanExport returns an error if the replica's pool is known to be unable to serve its
// share.
func (v *View) CheckPoolCanExport(r *cairn.Replica) error {
	share, pool := v.Share(r.Share), v.Pool(r.Pool)
	fit := v.FitOf(share)
	if reason := cmp.Or(pool.Fault.Message, fit.protocolMismatch(nil, pool), fit.fenceMismatch(nil, pool), fit.networkMismatch(v.Node(pool.Node), pool)); reason != "" {
		return fmt.Errorf("pool %s/%s: %s", v.Node(pool.Node).Name, pool.Name, reason)
	}
	return nil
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
	return nil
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
		if r.Have.Generation != r.Generation || fault.Code != cairn.FaultNoSpace && fault.Code != cairn.FaultUnsupport {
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
