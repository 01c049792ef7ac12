package manila

import (
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// migrationKey holds the ID of the newest move that this API started, followed by hostAssisted if
// the client asked for that kind. Cairn's own moves, as in a drain, must not lock users out with
// the status "migrating".
const (
	migrationKey = "openstack/migration"
	hostAssisted = " host-assisted"
)

func isMoving(s *pb.Share) bool { return s.GetMove().GetState() == string(cairn.TaskRunning) }

func isMigrating(s *pb.Share) bool {
	return isMoving(s) && strings.HasPrefix(s.GetAnnotations()[migrationKey], s.GetMove().GetId())
}

func shareTaskStateDisplay(s *pb.Share) resource.Display {
	move := s.GetMove()
	copying, copied := "migration_driver_in_progress", "migration_driver_phase1_done"
	if s.GetAnnotations()[migrationKey] == move.GetId()+hostAssisted {
		copying, copied = "data_copying_in_progress", "data_copying_completed"
	}
	d := resource.Display{Field: "task_state", Basis: move.GetId()}
	switch state := cairn.TaskState(move.GetState()); {
	case move == nil:
	case state == cairn.TaskSucceeded:
		d.Real = "migration_success"
	case state == cairn.TaskFailed:
		d.Real = "migration_error"
	case state == cairn.TaskCancelled:
		d.Real = "migration_cancelled"
	case move.GetStep() == "copying":
		d.Real = copying
	case move.GetStep() == "in sync":
		d.Real = copied
	default:
		d.Real = "migration_completing"
	}
	return d
}

func shareTaskState(s *pb.Share) string { return shareTaskStateDisplay(s).Value(s.GetAnnotations()) }
