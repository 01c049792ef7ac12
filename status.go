package cairn

// Status is the lifecycle state of a share or snapshot. Health (Fault) and operations in progress
// (Task) are tracked separately.
type Status string

// The stored statuses. A resource has no row once its deletion is complete.
const (
	StatusCreating  Status = "creating"
	StatusAvailable Status = "available"
	StatusDeleting  Status = "deleting"
)

// Statuses that the API derives from a share's running task (see DisplayStatus). They are never
// stored.
const (
	StatusRestoring Status = "restoring"
	StatusImporting Status = "importing"
)

// statusTransitions maps each status to the statuses that may follow it. A row may be removed only
// in StatusDeleting.
var statusTransitions = map[Status][]Status{
	"":              {StatusCreating},
	StatusCreating:  {StatusAvailable, StatusDeleting},
	StatusAvailable: {StatusDeleting},
	StatusDeleting:  {},
}

// CanBecome reports whether the transition from s to next is legal. The zero Status means that the
// row does not exist yet.
func (s Status) CanBecome(next Status) bool {
	for _, legal := range statusTransitions[s] {
		if legal == next {
			return true
		}
	}
	return false
}

// DisplayStatus returns the status that the API reports for the share. task may be nil.
func DisplayStatus(s *Share, task *Task) Status {
	switch {
	case !task.Running() || s.Deleted():
	case task.Kind == TaskRestore:
		return StatusRestoring
	case task.Kind == TaskImport:
		return StatusImporting
	}
	return s.Status
}

// ManilaStatus returns the status that Manila would report for the share
// (manila/common/constants.py). task may be nil.
func ManilaStatus(s *Share, task *Task) string {
	broken := !s.Fault.Healthy()
	if display := DisplayStatus(s, task); display != s.Status && !broken {
		return string(display)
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
		if names, ok := manilaTaskStatuses[task.Kind]; ok {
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

// manilaTaskStatuses maps a task on an available share to Manila's in-progress and error statuses.
var manilaTaskStatuses = map[TaskKind]struct{ busy, broken string }{
	TaskExtend: {"extending", "extending_error"},
	TaskShrink: {"shrinking", "shrinking_error"},
	TaskRevert: {"reverting", "reverting_error"},
	// Manila reports replication_change on the replica, not on the share.
	TaskPromote: {"replication_change", "error"},
}

// CinderStatus returns the status that Cinder would report for a volume (cinder/objects/fields.py).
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
	case "replication_change": // Cinder reports a promotion only in replication_status.
		return "available"
	default:
		return status
	}
}
