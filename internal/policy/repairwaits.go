package policy

import (
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Delay explains why a step cannot start. The zero value means that it can.
type Delay struct {
	Cause string // groups the shares in the log; "" marks a normal wait, which is not logged
	Text  string
}

// Exists reports whether the step must wait.
func (d Delay) Exists() bool { return d.Text != "" }

// TaskDelay returns why a share cannot start a task. A task that lacks mirrors delays no new copy,
// or both would wait forever.
func TaskDelay(view *fsm.View, s *cairn.Share, addsCopy bool) Delay {
	switch task := view.Task(s.ID); {
	case addsCopy && view.TaskNeedsMirror(s):
	case s.Status != cairn.StatusAvailable:
		return Delay{"not available yet", fmt.Sprintf("it is %s", s.Status)}
	case task.Running():
		return Delay{"another task is running", fmt.Sprintf("task %s (%s) is running", task.ID, task.Kind)}
	}
	return Delay{}
}

// MoveDelay returns why the move of a replica cannot start.
func MoveDelay(view *fsm.View, from *cairn.Replica, addsCopy bool, now time.Time) Delay {
	s := view.Share(from.Share)
	switch move, busy := view.Move(s.ID), TaskDelay(view, s, addsCopy); {
	case move.Running() && move.From == from.ID:
		node, pool := move.Target.Split()
		return Delay{"", fmt.Sprintf("it is moving to pool %s/%s: %s", view.Node(node).Name, pool, view.StepOf(move))}
	case view.CommandVersion() < fsm.Version(&fsm.MoveShare{}):
		return Delay{"no other replica", "it has no other replica: add one, or delete it"}
	case busy.Exists():
		return busy
	case move.Running():
		return Delay{"another replica is moving", "another of its replicas is moving"}
	case move != nil && move.From == from.ID && move.Fault.Code.IsPermanent() && now.Sub(time.Unix(0, move.EndedAt)) < FailedMoveCooldown:
		return Delay{"its move has failed", "its move has failed, and is repeated later: " + move.Fault.Message}
	}
	return Delay{}
}

// largeOutageDelay holds back the repairs that are not urgent while more than a third of the nodes
// are down. Those are likely to return, and copying all their data would overload the others.
func (o Outages) largeOutageDelay(m Margin) Delay {
	if o.Nodes == 0 || 3*len(o.DownFor) <= o.Nodes || m.Now < 0 || m.Copies <= 1 {
		return Delay{}
	}
	return Delay{"too many nodes are down", fmt.Sprintf(
		"%d of %d nodes are down, so only volumes and shares whose hosts wait or that have one copy are repaired; start or remove the nodes", len(o.DownFor), o.Nodes)}
}

// maintenanceDelay holds back the replacement of a replica that an operator expects back.
func maintenanceDelay(view *fsm.View, r *cairn.Replica) Delay {
	if view.Node(r.Node).MaintenanceUntil == 0 || MustRetire(view, r) {
		return Delay{}
	}
	return Delay{"", "the node is in maintenance"}
}
