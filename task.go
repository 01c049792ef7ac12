package cairn

import "time"

// TaskKind is the type of an asynchronous operation, which continues after its request is
// committed.
type TaskKind string

// The task kinds. docs/tasks.md describes when each kind completes and which kinds may run
// concurrently.
const (
	TaskCreate   TaskKind = "create"
	TaskClone    TaskKind = "clone"
	TaskManage   TaskKind = "manage"
	TaskUnmanage TaskKind = "unmanage"
	TaskDelete   TaskKind = "delete"
	TaskUndelete TaskKind = "undelete" // Restores a share from the recycle bin.
	TaskExtend   TaskKind = "extend"
	TaskShrink   TaskKind = "shrink"
	TaskRevert   TaskKind = "revert"
	TaskPromote  TaskKind = "promote"
	TaskFailover TaskKind = "failover" // Promotes a standby by force.
	TaskMove     TaskKind = "move"
	TaskRetype   TaskKind = "retype"
	TaskConvert  TaskKind = "convert"  // Copies the files of a share into a synchronous volume.
	TaskTransfer TaskKind = "transfer" // Transfers a share to another project.

	TaskRestore   TaskKind = "restore" // Restores a share from a backup.
	TaskImport    TaskKind = "import"
	TaskExport    TaskKind = "export"
	TaskBackup    TaskKind = "backup"
	TaskRebalance TaskKind = "rebalance"
	TaskScrub     TaskKind = "scrub" // Compares and repairs the replicas of a synchronous volume.

	TaskMoveServer      TaskKind = "move-server"
	TaskConfigureServer TaskKind = "configure-server" // Starts a share server, or applies its security services.
	TaskDeleteServer    TaskKind = "delete-server"

	TaskDeleteBackup TaskKind = "delete-backup"
	TaskNotify       TaskKind = "notify" // Informs Nova that a volume has changed.

	TaskSnapshot       TaskKind = "snapshot"
	TaskDeleteSnapshot TaskKind = "delete-snapshot"
	TaskGroupSnapshot  TaskKind = "group-snapshot"

	TaskAllow     TaskKind = "allow" // Adds an access rule or an attachment.
	TaskDeny      TaskKind = "deny"
	TaskSetAccess TaskKind = "set-access"
	TaskPassword  TaskKind = "password"

	TaskAddReplica    TaskKind = "add-replica"
	TaskRemoveReplica TaskKind = "remove-replica"
	TaskResync        TaskKind = "resync"
)

// TaskState records whether a task is running, or how it finished.
type TaskState string

// The task states. All except TaskRunning are final.
const (
	TaskRunning   TaskState = "running"
	TaskSucceeded TaskState = "succeeded"
	TaskFailed    TaskState = "failed"
	TaskCancelled TaskState = "cancelled"
)

// Task is the durable record of an asynchronous operation. Byte progress is telemetry and is not
// stored here.
type Task struct {
	ID       TaskID
	Share    ShareID // Share that the task changes; empty if the task spans several shares.
	Project  ProjectID
	Kind     TaskKind
	State    TaskState
	Size     int64      // Target size of an extend or shrink; final size of a restore or import.
	Snapshot SnapshotID // Target of a revert; source of a backup; safety snapshot of a restore.
	Replica  ReplicaID  // Replica that a promotion or conversion makes active.
	Fault    Fault      // Reason why the task failed or is stalled.
	// StartedAt and EndedAt are Unix nanoseconds. EndedAt is 0 while the task is running.
	StartedAt int64
	EndedAt   int64
	// Group is set if the task is part of a group promotion or group revert. All members then
	// change roles, or start to revert, atomically.
	Group GroupID `since:"3"`
	// Previous and Base are set once a promotion has swapped the roles. Previous is the former
	// active replica, and Base is its last sync point, taken after its writes stopped. In a revert
	// or import, Base is the last sync point that may have the old data.
	Previous ReplicaID  `since:"8"`
	Base     SnapshotID `since:"8"`
	// Rollback is set if a promotion is being rolled back, and holds the reason. Replica and
	// Previous are then swapped.
	Rollback Fault `since:"8"`
	// Subject is the ID of the snapshot, rule, replica, group snapshot or share server that the task
	// changes.
	Subject string `since:"8"`
	// Parent is the ID of the parent task if this task is a subtask.
	Parent TaskID `since:"8"`
	// Step is the current step of a running task.
	Step string `since:"8"`
	// Blocked is true if the task cannot progress until a user acts. It is derived and never
	// stored.
	Blocked bool `since:"8"`
	// Result is the output of the task, such as the ID of a backup.
	Result string `since:"8"`
	// Warnings has one line for each problem that did not fail the task.
	Warnings string `since:"8"`
	// Repository and Backup identify the backup of a backup or restore task. Planned is true if a
	// schedule requested the backup.
	Repository string `since:"8"`
	Backup     string `since:"8"`
	Planned    bool   `since:"8"`
	// Node and Epoch identify the active replica that runs a task that copies data. The task is
	// bound to that replica.
	Node  NodeID `since:"8"`
	Epoch uint64 `since:"8"`
	// Deadline is when a task stops waiting for its client or for standbys, in Unix nanoseconds. 0
	// means no deadline.
	Deadline int64 `since:"8"`
	// Params holds additional arguments, in a format that depends on Kind.
	Params string `since:"8"`
	// Attempts counts how many times a backup, restore or conversion has started copying.
	Attempts int64 `since:"8"`
	// Fallback is the larger size with which a restore is retried if the data does not fit. 0 means
	// no retry.
	Fallback int64 `since:"8"`
	// Saved describes the backup that a backup task created. Result holds its ID.
	Saved BackupResult `since:"8"`
	// ShareName is the name of the share when the task started. The task can outlive its share.
	ShareName string `since:"8"`
	// DeleteThrough is the Order of the newest snapshot that a revert deletes, or 0.
	DeleteThrough uint64 `since:"8"`
	// Server is set if a promotion changes roles atomically with those of the share server's other
	// shares.
	Server ShareServerID `json:",omitempty" since:"8"`
	// WaitsFor names what must act next for a running task, such as "node n2 (down)". It is derived
	// and never stored.
	WaitsFor string `json:",omitempty" since:"9"`
	// Format is the format of the share, or "" if an earlier release started the task.
	Format Format `json:",omitempty" since:"9"`
	// Notify has the IDs of the instances that are notified of the success, separated by spaces.
	Notify string `json:",omitempty" since:"9"`
	// Checkpoint tells the next attempt of a restore where it can continue.
	Checkpoint string `json:",omitempty" since:"10"`
}

// Target returns the replica that the promotion was originally requested for, even during or after
// a rollback.
func (t *Task) Target() ReplicaID {
	if t.Rollback.Healthy() {
		return t.Replica
	}
	return t.Previous
}

// IsFailedPromotion reports whether the task, which may be nil, is a promotion that has failed or was
// cancelled. One that the loss of a node has ended does not count.
func (t *Task) IsFailedPromotion() bool {
	return t != nil && t.Kind == TaskPromote && !t.Running() && t.State != TaskSucceeded && t.Fault.Code != FaultNodeDown
}

// Running reports whether the task is in progress. It returns false for a nil task.
func (t *Task) Running() bool { return t != nil && t.State == TaskRunning }

// TransferLease is how long an import or export continues after its client last renewed the lease.
const TransferLease = 20 * time.Second

// The steps of a volume import, in order. An export has only the last three steps.
const (
	StepCreating     = "creating"     // The pool creates the empty volume.
	StepOpening      = "opening"      // The node opens the volume, so that it can detect later write errors.
	StepAttaching    = "attaching"    // The protocol server grants the client access to the volume.
	StepTransferring = "transferring" // The client copies the data.
	StepFinishing    = "finishing"    // The node removes the attachment and flushes imported data.
)

// StepReplicating is the last step of a revert or reimage of a share with asynchronous standbys. The
// active replica has the new data, and the task waits until the standbys have it too.
const StepReplicating = "replicating"

// taskStatuses has the kinds that change the status of their share. It belongs to their definitions
// in package fsm, which this package cannot import.
var taskStatuses = map[TaskKind]struct {
	display Status // replaces the stored status in every API
	// healthy and broken are Manila's statuses while the share's stored status is during.
	during          Status
	healthy, broken string
}{
	TaskRestore:  {display: StatusRestoring},
	TaskImport:   {display: StatusImporting},
	TaskManage:   {during: StatusCreating, healthy: "manage_starting", broken: "manage_error"},
	TaskUnmanage: {during: StatusDeleting, healthy: "unmanage_starting", broken: "unmanage_error"},
	TaskExtend:   {during: StatusAvailable, healthy: "extending", broken: "extending_error"},
	TaskShrink:   {during: StatusAvailable, healthy: "shrinking", broken: "shrinking_error"},
	TaskRevert:   {during: StatusAvailable, healthy: "reverting", broken: "reverting_error"},
	// Manila reports replication_change on the replica, not on the share.
	TaskPromote: {during: StatusAvailable, healthy: "replication_change", broken: "error"},
}
