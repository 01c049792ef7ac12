package fsm

import "github.com/cairn-storage/cairn"

// canRejectRevert reports whether the active replica has found that a user's revert does not fit.
func (r *report) canRejectRevert(task *cairn.Task) bool {
	return r.knows(RejectRevertVersion) && r.replica.ID == r.share.Active &&
		r.replica.Have.Fault.Code == cairn.FaultNoRevert && r.replica.Want.Revert == task.Snapshot
}

// rejectRevert ends the task, so that the share is served again with the data that it had. The fault
// moves from the replica to the task.
func (r *report) rejectRevert(task *cairn.Task) {
	fault := r.replica.Have.Fault
	fault.Code = cairn.FaultNoSpace
	r.endTask(task, cairn.TaskFailed, fault)
	r.replica.Want.Revert, r.replica.Have.Fault, r.wants = "", cairn.Fault{}, true
	r.event("share.revert_rejected", r.share.Project, r.share.Ref(), r.share.Name, fault.Message)
}
