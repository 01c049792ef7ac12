package fsm

import (
	"cmp"
	"slices"

	"github.com/cairn-storage/cairn"
)

// CopyTasksFailedBy returns the running tasks that can never fill their new standby, given a fault
// in copying from or to the replica.
func (v *View) CopyTasksFailedBy(r *cairn.Replica, code cairn.FaultCode) []*cairn.Task {
	if code == cairn.FaultNone || !v.hasVersion(TaskFailuresVersion) {
		return nil
	}
	tasks := slices.Collect(scanIndex(v.running, runningByOwner, ownerKey(r.Share)))
	if move := v.Move(r.Share); move.Running() {
		tasks = append(tasks, move.Task())
	}
	return slices.DeleteFunc(tasks, func(t *cairn.Task) bool {
		to := v.Replica(Receiver(t))
		return to == nil || to.DisplayState() != cairn.ReplicaOutOfSync || r.ID != to.ID && r.Role != cairn.RoleActive || !OperationOf(t.Kind).IsPermanent(code)
	})
}

// failCopyTasks aborts the tasks that a replica's report proves impossible.
func (tx *Tx) failCopyTasks(r *cairn.Replica, fault cairn.Fault) {
	if r.Role == cairn.RoleStandby {
		fault = cmp.Or(fault, r.Have.Fault)
	}
	for _, task := range tx.CopyTasksFailedBy(r, fault.Code) {
		tx.abortTask(task, cairn.TaskFailed, tx.faultOnNode(r, fault))
	}
}

// faultOnNode adds the name of a replica's node to a fault.
func (tx *Tx) faultOnNode(r *cairn.Replica, fault cairn.Fault) cairn.Fault {
	return cairn.Fault{Code: fault.Code, Message: truncateMessage("node " + tx.Node(r.Node).Name + ": " + fault.Message), At: tx.meta.At}
}
