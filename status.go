package cairn

import "cmp"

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
	if task.Running() && !s.Deleted() {
		return cmp.Or(taskStatuses[task.Kind].display, s.Status)
	}
	return s.Status
}

// ManilaStatus returns the status that Manila would report for the share
// (manila/common/constants.py). task may be nil.
func ManilaStatus(s *Share, task *Task) string {
	healthy, broken := "available", "error"
	switch display := DisplayStatus(s, task); {
	case display != s.Status:
		healthy = string(display)
	case task.Running() && taskStatuses[task.Kind].healthy != "" && taskStatuses[task.Kind].during == s.Status:
		healthy, broken = taskStatuses[task.Kind].healthy, taskStatuses[task.Kind].broken
	case s.Status == StatusCreating && s.Source != "":
		healthy = "creating_from_snapshot"
	case s.Status == StatusCreating:
		healthy = "creating"
	case s.Status == StatusDeleting:
		healthy, broken = "deleting", "error_deleting"
	}
	if s.Fault.Healthy() {
		return healthy
	}
	return broken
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
