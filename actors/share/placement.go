package share

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/handover"
	"github.com/cairn-storage/cairn/fsm"
)

// creationTimeout is how long a new share may have a fault before it is created in another pool: a
// pool may lack space for a moment. It grows with the age of the share.
const creationTimeout = 10 * time.Second

const becauseDraining = "its node is draining"

// Telemetry is what only the leader knows about a share.
type Telemetry struct {
	// Standbys are those of a share that IsLeaving, with the obstacles that their nodes report.
	Standbys []handover.Standby
	// Load is how many shares each node of those standbys serves, or soon will.
	Load map[cairn.NodeID]int
	// DownFor is how long the leader has seen each node as down.
	DownFor map[cairn.NodeID]time.Duration
	// Tried is the target of the last cancelled promotion; Cooldown is how long the next must wait.
	Tried    cairn.ReplicaID
	Cooldown time.Duration
	// NeedsSpace is set for the oldest deleted share of a pool that is nearly full.
	NeedsSpace bool
}

// planPlacement returns at most one step. A move or a relocation has no pool yet: the limiter chooses it.
func (p *planner) planPlacement() {
	switch {
	case isRecycled(p.share) && p.Telemetry.NeedsSpace:
		p.propose(Purge, &fsm.DeleteShare{ID: p.share.ID, Binned: p.share.Bin.At})
	case p.share.Deleted():
	default:
		for _, plan := range []func(){p.planRelocation, p.planDrain, p.planRebuild} {
			if plan(); len(p.Steps) > 0 {
				return
			}
		}
	}
}

// planRelocation retries the creation of a share on another pool.
func (p *planner) planRelocation() {
	age, failing := p.Now.Sub(time.Unix(0, p.share.CreatedAt)), p.Now.Sub(time.Unix(0, p.share.Fault.At))
	if p.view.Misplaced(p.share) && failing >= max(creationTimeout, age/2) && p.view.CommandVersion() >= fsm.Version(&fsm.PlaceElsewhere{}) {
		p.propose(Relocate, &fsm.PlaceElsewhere{
			Share: p.share.ID, Task: cairn.TaskID(p.NewID()), From: p.share.Active, To: fsm.Placement{ID: cairn.ReplicaID(p.NewID())},
		})
	}
}

// IsLeaving reports whether a draining node serves the share, and no promotion runs yet. If that
// node is down, the share fails over instead.
func IsLeaving(view *fsm.View, share *cairn.Share) bool {
	if share.Deleted() {
		return false
	}
	node, task := view.Node(view.Replica(share.Active).Node), view.Task(share.ID)
	return node.Draining && node.State == cairn.NodeUp && (!task.Running() || task.Kind != cairn.TaskPromote)
}

// planDrain promotes a standby of a share on a draining node, or moves a share that has none.
func (p *planner) planDrain() {
	if !IsLeaving(p.view, p.share) {
		return
	}
	from, t := p.view.Replica(p.share.Active), p.Telemetry
	if move := p.view.Move(p.share.ID); len(t.Standbys) == 0 || move.Running() && move.From == from.ID {
		p.planMoveAway(Evacuate, from, becauseDraining)
		return
	}
	ready := slices.DeleteFunc(slices.Clone(t.Standbys), func(s handover.Standby) bool { return !s.IsReady() || s.Node.Draining })
	switch {
	case p.isBusy(becauseDraining):
	case t.Cooldown > 0:
		p.wait(becauseDraining, "a promotion was called off",
			fmt.Sprintf("its last promotion was called off; it is left alone for another %s", t.Cooldown.Round(time.Second)))
	case len(ready) == 0:
		p.wait(becauseDraining, "no replica can take over", "no replica can take over: "+handover.Conditions(t.Standbys, "is draining, too"))
	default: // all of them end with the same data, so the least loaded node is the best
		if len(ready) > 1 {
			ready = slices.DeleteFunc(ready, func(s handover.Standby) bool { return s.Row.ID == t.Tried })
		}
		to := slices.MinFunc(ready, func(a, b handover.Standby) int {
			return cmp.Or(cmp.Compare(t.Load[a.Node.ID], t.Load[b.Node.ID]), cmp.Compare(a.Row.ID, b.Row.ID))
		})
		c := &fsm.PromoteShare{Share: p.share.ID, Replica: to.Row.ID, Task: cairn.TaskID(p.NewID())}
		p.Steps = append(p.Steps, Step{Action: Drain, Command: c, Because: becauseDraining})
	}
}

// planRebuild replaces a standby whose node has been down for as long as the share's type allows.
func (p *planner) planRebuild() {
	after, active := time.Duration(p.view.Type(p.share.Type).RebuildAfter), p.view.Replica(p.share.Active)
	if after == 0 || p.view.Node(active.Node).State == cairn.NodeDown || p.view.Pool(active.Pool).Fault.Code == cairn.FaultPool {
		return // a share that waits for a failover has no source to copy from
	}
	last := p.view.Move(p.share.ID)
	for row := range p.view.ReplicasOf(p.share.ID) {
		// A replaced replica stays if it has data that no other one has.
		isReplaced := last != nil && last.From == row.ID && last.State == cairn.TaskSucceeded
		if p.Telemetry.DownFor[row.Node] >= after && row.Want.Presence == cairn.Present && !isReplaced {
			p.planMoveAway(Rebuild, row, "node "+p.view.Node(row.Node).Name+", which has a replica, is down")
			return
		}
	}
}

// planMoveAway starts to move a replica off a node on which it cannot stay.
func (p *planner) planMoveAway(action Action, from *cairn.Replica, because string) {
	switch move := p.view.Move(p.share.ID); {
	case move.Running() && move.From == from.ID:
		node, pool := move.Target.Split()
		p.wait(because, "", fmt.Sprintf("it moves to pool %s/%s: %s", p.view.Node(node).Name, pool, p.view.StepOf(move)))
	case p.view.CommandVersion() < fsm.Version(&fsm.MoveShare{}):
		p.wait(because, "no other replica", "it has no other replica: add one, or delete it")
	case p.isBusy(because):
	case move.Running():
		p.wait(because, "another replica moves", "another replica of it is moving")
	default:
		p.Steps = append(p.Steps, Step{Action: action, Because: because, Command: &fsm.MoveShare{
			Share: p.share.ID, Task: cairn.TaskID(p.NewID()), From: from.ID, To: fsm.Placement{ID: cairn.ReplicaID(p.NewID())}, Lost: action == Rebuild,
		}})
	}
}

// isBusy reports whether the share cannot start a task, and records why.
func (p *planner) isBusy(because string) bool {
	switch task := p.view.Task(p.share.ID); {
	case p.share.Status != cairn.StatusAvailable:
		p.wait(because, "not available yet", fmt.Sprintf("it is %s", p.share.Status))
	case task.Running():
		p.wait(because, "another task runs", fmt.Sprintf("task %s (%s) is running", task.ID, task.Kind))
	default:
		return false
	}
	return true
}

// wait records the first reason why the share waits.
func (p *planner) wait(because, cause, text string) {
	p.Waits = cmp.Or(p.Waits, handover.Waiting(because, cause, text))
}
