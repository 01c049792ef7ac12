package cairn

// TaskKind is an operation that continues after its request is committed.
type TaskKind string

// Kinds of task. docs/tasks.md states when each one ends, and which may run together.
const (
	TaskCreate   TaskKind = "create"
	TaskClone    TaskKind = "clone"
	TaskManage   TaskKind = "manage"
	TaskUnmanage TaskKind = "unmanage"
	TaskDelete   TaskKind = "delete"
	TaskUndelete TaskKind = "undelete" // out of the recycle bin
	TaskExtend   TaskKind = "extend"
	TaskShrink   TaskKind = "shrink"
	TaskRevert   TaskKind = "revert"
	TaskPromote  TaskKind = "promote"
	TaskFailover TaskKind = "failover" // a forced promotion
	TaskMove     TaskKind = "move"
	TaskRetype   TaskKind = "retype"
	TaskTransfer TaskKind = "transfer" // to another project

	TaskRestore   TaskKind = "restore" // from a backup
	TaskImport    TaskKind = "import"
	TaskExport    TaskKind = "export"
	TaskBackup    TaskKind = "backup"
	TaskRebalance TaskKind = "rebalance"

	TaskSnapshot       TaskKind = "snapshot"
	TaskDeleteSnapshot TaskKind = "delete-snapshot"
	TaskGroupSnapshot  TaskKind = "group-snapshot"

	TaskAllow     TaskKind = "allow" // an access rule or attachment
	TaskDeny      TaskKind = "deny"
	TaskSetAccess TaskKind = "set-access"
	TaskPassword  TaskKind = "password"

	TaskAddReplica    TaskKind = "add-replica"
	TaskRemoveReplica TaskKind = "remove-replica"
	TaskResync        TaskKind = "resync"
)

// TaskState is whether a task has ended, and how.
type TaskState string

// States of a task.
const (
	TaskRunning   TaskState = "running"
	TaskSucceeded TaskState = "succeeded"
	TaskFailed    TaskState = "failed"
	TaskCancelled TaskState = "cancelled"
)

// Task is the durable record of an operation. Progress in bytes is telemetry, and not part of it.
type Task struct {
	ID       TaskID
	Share    ShareID // empty if the task spans several shares
	Project  ProjectID
	Kind     TaskKind
	State    TaskState
	Size     int64      // wanted size of extend and shrink; final size of restore and import
	Snapshot SnapshotID // of revert
	Replica  ReplicaID  // of promote: the one that becomes active
	Fault    Fault      // why it failed, or why it does not get on
	// StartedAt and EndedAt are Unix nanoseconds; EndedAt is 0 while it runs.
	StartedAt int64
	EndedAt   int64
	// Group, of promote and revert: all of its members change roles or start to revert in one step, or none does.
	Group GroupID `since:"3"`
	// Previous and Base, of promote once the roles have changed: the replica that was active, and
	// the sync point at which it was sealed.
	Previous ReplicaID  `since:"8"`
	Base     SnapshotID `since:"8"`
	// Rollback, of promote: why the active role is returning to the original replica. Replica and
	// Previous are swapped then.
	Rollback Fault `since:"8"`
	// Subject is the ID of the snapshot, rule, replica or group snapshot that the task changes.
	Subject string `since:"8"`
	// Parent is the task that this one is a part of.
	Parent TaskID `since:"8"`
	// Step is what a running task does now.
	Step string `since:"8"`
	// Blocked: the running task makes no progress until a user acts. It is derived, never stored.
	Blocked bool `since:"8"`
	// Result is what the task produced, such as the ID of a backup.
	Result string `since:"8"`
	// Warnings has one line for each problem that did not fail the task.
	Warnings string `since:"8"`
	// Repository and Backup, of backup and restore. Planned: a schedule requested the backup.
	Repository string `since:"8"`
	Backup     string `since:"8"`
	Planned    bool   `since:"8"`
	// Node and Epoch identify the active replica that a task which copies data is bound to.
	Node  NodeID `since:"8"`
	Epoch uint64 `since:"8"`
	// Deadline is when a task that depends on a client expires, in Unix nanoseconds; 0 is never.
	Deadline int64 `since:"8"`
	// Params holds further arguments, in a format that the kind defines.
	Params string `since:"8"`
	// Attempts counts how often a backup or restore has started to copy.
	Attempts int64 `since:"8"`
	// Fallback is the size with which a restore starts again if the data does not fit; 0 for none.
	Fallback int64 `since:"8"`
	// Saved describes the backup that Result names.
	Saved BackupResult `since:"8"`
	// ShareName is the name of the share when the task started. The task can outlive its share.
	ShareName string `since:"8"`
}

// Target returns the replica that a promotion was requested for, also after a rollback.
func (t *Task) Target() ReplicaID {
	if t.Rollback.Healthy() {
		return t.Replica
	}
	return t.Previous
}

// Running reports whether the task has not ended. A nil task is not running.
func (t *Task) Running() bool { return t != nil && t.State == TaskRunning }

// ShownStatus returns the status that the API shows for the share. task may be nil.
func ShownStatus(s *Share, task *Task) Status {
	switch {
	case !task.Running() || s.Deleted():
	case task.Kind == TaskRestore:
		return StatusRestoring
	case task.Kind == TaskImport:
		return StatusImporting
	}
	return s.Status
}

// ManilaStatus renders the status string that Manila would show for the share (manila/common/constants.py). task may be
// nil.
func ManilaStatus(s *Share, task *Task) string {
	broken := !s.Fault.Healthy()
	if shown := ShownStatus(s, task); shown != s.Status && !broken {
		return string(shown)
	}
	switch s.Status {
	case StatusCreating:
		switch {
		case task.Running() && task.Kind == TaskManage && broken:
			return "manage_error"
		case task.Running() && task.Kind == TaskManage:
			return "manage_starting"
		case broken:
			return "error"
		case s.Source != "":
			return "creating_from_snapshot"
		}
		return "creating"
	case StatusDeleting:
		switch {
		case task.Running() && task.Kind == TaskUnmanage && broken:
			return "unmanage_error"
		case task.Running() && task.Kind == TaskUnmanage:
			return "unmanage_starting"
		case broken:
			return "error_deleting"
		}
		return "deleting"
	}
	if task.Running() {
		if names, ok := manilaTask[task.Kind]; ok {
			if broken {
				return names.broken
			}
			return names.busy
		}
	}
	if broken {
		return "error"
	}
	return "available"
}

// manilaTask names the transitional and the failed status of a task on an available share.
var manilaTask = map[TaskKind]struct{ busy, broken string }{
	TaskExtend: {"extending", "extending_error"},
	TaskShrink: {"shrinking", "shrinking_error"},
	TaskRevert: {"reverting", "reverting_error"},
	// Manila shows it on the replica.
	TaskPromote: {"replication_change", "error"},
}

// CinderStatus renders the status string that Cinder would show for a block share (cinder/objects/fields.py).
func CinderStatus(s *Share, task *Task) string {
	switch status := ManilaStatus(s, task); status {
	case "creating_from_snapshot":
		return "creating"
	case string(StatusRestoring):
		return "restoring-backup"
	case string(StatusImporting):
		return "downloading"
	case "extending_error":
		return "error_extending"
	case "manage_starting":
		return "managing"
	case "manage_error":
		return "error_managing"
	case "unmanage_starting":
		return "unmanaging"
	case "unmanage_error":
		return "error_unmanaging"
	case "shrinking", "shrinking_error", "reverting_error":
		return "error"
	case "replication_change": // Cinder says so in replication_status only
		return "available"
	default:
		return status
	}
}
