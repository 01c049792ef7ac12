package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// Operation defines one kind of task. Each definition is in a file task_*.go, together with its
// commands. The commands are its typed parameters, and their apply methods check its preconditions.
// docs/tasks.md is generated from the texts. Callers must not modify an Operation.
type Operation struct {
	Kind   cairn.TaskKind
	Runner Runner
	// Steps lists the steps in their order. A task's step may have details around these names, or be
	// the status of its share.
	Steps []string
	// Activity describes the resource while the task runs, and Outcome after it has succeeded.
	// Outcome is "" if the task does not change the resource's status.
	Activity, Outcome string
	// Advice is added to the reason of a failure, if the user needs more than that.
	Advice string
	// CanBeNamedByShare is set if a user may name the task by its share, although it is not exclusive.
	CanBeNamedByShare bool
	// IsForOperators is set if the members of the task's project may not cancel it.
	IsForOperators bool

	requests []Command
	succeeds string // condition under which the task succeeds
	noReturn string // point after which the task cannot be undone

	// effect is checked against the locks of the running tasks.
	effect effect
	lock   *lock
	// isExclusive tasks are stored in their share's single row of the tasks table.
	isExclusive bool
	// needsMirrors tasks wait while their volume has too few copies; see TaskNeedsMirror.
	needsMirrors bool
	// isRemoval tasks succeed when their share is deleted. All others fail then.
	isRemoval bool
	// canRunWhileEncrypting tasks take no snapshot and replace no data.
	canRunWhileEncrypting bool
	// hasNoShare is set if the task neither belongs to a share nor consists of subtasks that do.
	hasNoShare bool

	// progress derives the state of a task that is not exclusive from the rows.
	progress func(*View, *cairn.Task, *cairn.Share) derivedTaskState
	// advance applies a replica's report to an exclusive task of an available share, and reports
	// whether it has stored the task. It is optional.
	advance func(*report, *cairn.Task) bool
	// onSuccess runs in the command that ends the task with success. It is optional.
	onSuccess func(*Tx, *cairn.Task)
	// describe adds what only readers need to a copy of the running task. It is optional.
	describe func(*View, *cairn.Task)
	// waitsFor names the nodes, or whatever else, that must act next.
	waitsFor func(*View, *cairn.Task) string
	// receiver returns the replica to which the task copies data. It is optional.
	receiver func(*cairn.Task) cairn.ReplicaID
	// postponed returns the command that follows the task's verification, or nil while that runs or
	// if there is none. It is optional.
	postponed func(*View, *cairn.Task) Command

	permanent permanentFaults
	// deadline is for tasks that pause the clients. It is optional.
	deadline *deadline
	// abort ends the task without success, and undoes what it has done.
	abort  func(*Tx, *cairn.Task, cairn.TaskState, cairn.Fault)
	cancel cancellation
	// failover is the reaction to the loss of the active replica.
	failover failoverReaction
}

// Runner is the part of the cluster that performs the steps of a task.
type Runner string

// The runners. A task of the replicas or of a share server ends with their rows. All other runners
// propose commands that advance and end the task.
const (
	RunByReplicas Runner = "replicas"
	RunByServer   Runner = "share server's node"
	RunByShare    Runner = "share's actor"
	RunByLeader   Runner = "leader"
	RunByAnyNode  Runner = "any node"
)

// permanentFaults lists the faults that a retry cannot clear. All others are retried.
type permanentFaults struct {
	codes []cairn.FaultCode
	text  string // what happens to the task
}

func retriesEveryFault() permanentFaults { return permanentFaults{text: "retries"} }

// faultsThatNeedUser returns the codes for which cairn.FaultCode.IsPermanent is true.
func faultsThatNeedUser() []cairn.FaultCode {
	return []cairn.FaultCode{cairn.FaultMissing, cairn.FaultDataLoss, cairn.FaultForeign, cairn.FaultUnsupport}
}

// IsPermanent reports whether a fault ends or blocks a task of this kind.
func (o *Operation) IsPermanent(code cairn.FaultCode) bool {
	return slices.Contains(o.permanent.codes, code)
}

// cancellation is the reaction to StopTask. apply is nil if the task cannot be cancelled.
type cancellation struct {
	text  string
	apply func(*Tx, *cairn.Task, *StopTask) error
}

// CanBeCancelled reports whether StopTask can cancel a task before its point of no return.
func (o *Operation) CanBeCancelled() bool { return o.cancel.apply != nil }

// failoverReaction cannot return an error, because no task may block a failover. Both functions
// are optional.
type failoverReaction struct {
	text string
	// nodeDown is called when the node of the active replica goes down.
	nodeDown func(*Tx, *cairn.Task, cairn.Fault)
	// takeover is called just before another replica becomes active.
	takeover func(*Tx, *cairn.Task, *cairn.Replica)
}

func continuesAfterFailover() failoverReaction { return failoverReaction{text: "continues"} }

// operations is constant. init builds it, because the definitions refer to it.
var operations []*Operation

// Locks are checked and reactions are called in this order, so old logs depend on it. Append to it.
func init() {
	operations = []*Operation{
		createOperation(), cloneOperation(), manageOperation(), unmanageOperation(), deleteOperation(), undeleteOperation(),
		extendOperation(), shrinkOperation(), revertOperation(),
		snapshotOperation(), deleteSnapshotOperation(), groupSnapshotOperation(),
		failoverOperation(), moveOperation(), retypeOperation(), transferOperation(),
		backupOperation(), restoreOperation(), importOperation(), exportOperation(),
		promoteOperation(), rebalanceOperation(), scrubOperation(),
		allowOperation(), denyOperation(), setAccessOperation(), passwordOperation(),
		addReplicaOperation(), removeReplicaOperation(), resyncOperation(),
		moveServerOperation(), configureServerOperation(), deleteServerOperation(),
		deleteBackupOperation(), notifyOperation(), convertOperation(),
	}
}

// Operations returns the definitions of all kinds of tasks.
func Operations() []*Operation { return slices.Clone(operations) }

// OperationOf returns the definition of a kind. It is empty for a kind that only a newer version
// knows.
func OperationOf(kind cairn.TaskKind) *Operation {
	for _, op := range operations {
		if op.Kind == kind {
			return op
		}
	}
	return &Operation{Kind: kind}
}

// Receiver returns the replica to which a task copies data, or "".
func Receiver(t *cairn.Task) cairn.ReplicaID {
	if receiver := OperationOf(t.Kind).receiver; receiver != nil {
		return receiver(t)
	}
	return ""
}

// runningExclusiveTask returns the share's exclusive task if it is running and has that kind.
func (v *View) runningExclusiveTask(id cairn.ShareID, kind cairn.TaskKind) *cairn.Task {
	if task := v.Task(id); task.Running() && task.Kind == kind {
		return task
	}
	return nil
}

// runningTasksInOrder returns the running tasks of a share in the order of their definitions.
func (v *View) runningTasksInOrder(id cairn.ShareID) []*cairn.Task {
	tasks := v.RunningTasksOf(id)
	slices.SortStableFunc(tasks, func(a, b *cairn.Task) int {
		return slices.Index(operations, OperationOf(a.Kind)) - slices.Index(operations, OperationOf(b.Kind))
	})
	return tasks
}

func (tx *Tx) notifyTasksOfNodeDown(id cairn.ShareID, why cairn.Fault) {
	for _, task := range tx.runningTasksInOrder(id) {
		if react := OperationOf(task.Kind).failover.nodeDown; react != nil {
			react(tx, task, why)
		}
	}
}

func (tx *Tx) notifyTasksOfTakeover(to *cairn.Replica) {
	for _, task := range tx.runningTasksInOrder(to.Share) {
		if react := OperationOf(task.Kind).failover.takeover; react != nil {
			react(tx, task, to)
		}
	}
}
