package fsm

import "github.com/cairn-storage/cairn"

// canRejectRevert reports whether the active replica has found that its pool lacks the space for a
// user's revert. A revert that has deleted snapshots waits for the space instead.
func (r *report) canRejectRevert(task *cairn.Task) bool {
	return r.hasVersion(RejectRevertVersion) && r.replica.ID == r.share.Active && task.DeleteThrough == 0 &&
		r.replica.Have.Fault.Code == cairn.FaultNoRevert && r.replica.Want.Revert == task.Snapshot
}

// rejectRevert fails the revert task, so that the share is served again with its unchanged data.
// The fault moves from the replica to the task.
func (r *report) rejectRevert(task *cairn.Task) {
	fault := r.replica.Have.Fault
	fault.Code = cairn.FaultNoSpace
	r.endTask(task, cairn.TaskFailed, fault)
	r.replica.Want.Revert, r.replica.Have.Fault, r.desiredChanged = "", cairn.Fault{}, true
	r.emitEvent("share.revert_rejected", r.share.Project, r.share.Ref(), r.share.Name, fault.Message)
}
