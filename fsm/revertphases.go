package fsm

import "github.com/cairn-storage/cairn"

// A revert of a share, or of all members of a group, has two phases:
//
//	check    Want.Revert and Want.CheckOnly are set. Each node unexports its share and
//	         checks that it can revert. A fault, a node going down, a failover or an
//	         operator aborts the revert of all members.
//	commit   All nodes have passed, and one command clears CheckOnly for all members. From
//	         then on no member is served until its current active replica has reverted.
//	         The same command deletes the newer snapshots that a pool cannot retain.

// checkRevertIsPossible rejects a revert if a known fault would prevent the active replica from
// carrying it out.
func (tx *Tx) checkRevertIsPossible(share *cairn.Share, snap *cairn.Snapshot) error {
	if !tx.hasVersion(checkedRevertVersion) {
		return nil
	}
	switch share.Fault.Code {
	case cairn.FaultNodeDown, cairn.FaultPool, cairn.FaultMissing:
		return wrapf(cairn.ErrPrecondition, "%s: cannot be reverted now: %s; nothing was changed", share.Ref(), share.Fault.Message)
	}
	if i := tx.Instance(snap.ID, share.Active); i != nil && i.Fault.Code == cairn.FaultMissing {
		return wrapf(cairn.ErrPrecondition, "%s: cannot be reverted to snapshot %s: %s; nothing was changed", share.Ref(), snap.Name, i.Fault.Message)
	}
	return nil
}

// sharesInRevertCheckPhase returns the share, followed by the other group members whose reverts
// commit together with it. It returns nil unless the share's revert is in the check phase (the dry
// run).
func (tx *Tx) sharesInRevertCheckPhase(id cairn.ShareID) []*cairn.Share {
	task := tx.Task(id)
	if !task.Running() || task.Kind != cairn.TaskRevert || !tx.Replica(tx.Share(id).Active).Want.CheckOnly {
		return nil
	}
	all := []*cairn.Share{tx.Share(id)}
	if task.Group == "" {
		return all
	}
	for s := range tx.Members(task.Group) {
		if other := tx.Task(s.ID); s.ID != id && other.Running() && other.Group == task.Group {
			all = append(all, s)
		}
	}
	return all
}

// advanceRevert commits or aborts a revert in its check phase, after a report about the share.
func (tx *Tx) advanceRevert(id cairn.ShareID) {
	all, passed := tx.sharesInRevertCheckPhase(id), true
	for _, s := range all {
		active := tx.Replica(s.Active)
		if active.Have.Generation == active.Generation && !active.Have.Fault.Healthy() {
			tx.abortRevert(s.ID, cairn.TaskFailed, active.Have.Fault)
			return
		}
		passed = passed && active.Settled() && active.Want.Keep == (cairn.Divergence{})
	}
	if !passed || len(all) == 0 {
		return
	}
	if err := tx.deleteSnapshotsForRevert(all); err != nil {
		tx.abortRevert(id, cairn.TaskFailed, cairn.Fault{Code: cairn.FaultInUse, Message: err.Error()})
		return
	}
	for _, s := range all {
		tx.updateDesiredState(tx.Replica(s.Active), func(w *cairn.ReplicaWant) { w.CheckOnly = false })
		tx.requestRescan(tx.Share(s.ID))
	}
}

// abortRevert ends a revert that is still in its check phase (the dry run), on all group members.
// It reports whether such a revert was running.
func (tx *Tx) abortRevert(id cairn.ShareID, state cairn.TaskState, why cairn.Fault) bool {
	all := tx.sharesInRevertCheckPhase(id)
	for _, s := range all {
		fault := why
		if state == cairn.TaskFailed {
			if s.ID != id {
				fault.Message = all[0].Ref().String() + ": " + fault.Message
			}
			tx.emitEvent("share.revert_aborted", s.Project, s.Ref(), s.Name, fault.Message)
			fault.Message += "; nothing was changed"
		} else if s.ID != id {
			tx.emitEvent("task.cancelled", s.Project, s.Ref(), cairn.TaskRevert, s.Name)
		}
		tx.endTask(tx.Task(s.ID), state, tx.mergeFault(cairn.Fault{}, fault))
		tx.dispatchQueuedRules(s)
		tx.updateAllDesiredStates(s.ID, func(w *cairn.ReplicaWant) { w.Revert, w.CheckOnly = "", false })
	}
	return len(all) > 0
}
