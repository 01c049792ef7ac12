package share

import (
	"maps"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// PromotionTimeout is how long a planned promotion may block writes before it is cancelled.
const PromotionTimeout = 60 * time.Second

// checkRate is the slowest rate, in bytes per second, at which a node is expected to check a revert.
const checkRate = 8 << 20

// isRecycled reports whether the share is in the recycle bin and can be restored.
func isRecycled(s *cairn.Share) bool { return s.Bin.At != 0 && s.Status == cairn.StatusAvailable }

// hasActor reports whether an actor can send ExpireShare and ExpireTask for the share.
func (p *planner) hasActor() bool {
	active := p.view.Replica(p.share.Active)
	return p.view.CommandVersion() >= fsm.ExpiryVersion && active != nil && p.view.Node(active.Node).State == cairn.NodeUp
}

// grace returns how long the deputy leaves a due step to the actor. It is 0 for other runners.
func (p *planner) grace(d time.Duration) time.Duration {
	if p.Runner == ByDeputy && p.hasActor() {
		return d
	}
	return 0
}

// planPurge deletes a share whose time in the recycle bin is over.
func (p *planner) planPurge() {
	if !isRecycled(p.share) {
		return
	}
	switch due := time.Unix(0, p.share.Bin.Until).Add(p.grace(p.Timeout)); {
	case due.After(p.Now):
		p.planAgainAt(due)
	case p.Runner == ByDeputy:
		p.propose(Purge, &fsm.DeleteShare{ID: p.share.ID, Binned: p.share.Bin.At})
	case p.view.CommandVersion() >= fsm.ExpiryVersion:
		p.propose(Purge, &fsm.ExpireShare{Node: p.Node, ID: p.share.ID, Binned: p.share.Bin.At})
	}
}

// HasDeadline reports whether the task, which may be nil, is cancelled when it takes too long. A
// promotion blocks writes, and one member's revert keeps all members of a group from being served.
func HasDeadline(task *cairn.Task) bool {
	return task.Running() && (task.Kind == cairn.TaskPromote || task.Kind == cairn.TaskRevert && task.Group != "")
}

// planDeadline cancels an overdue task. A task of a group belongs to the group's actor.
func (p *planner) planDeadline() {
	task := p.view.Task(p.share.ID)
	if !HasDeadline(task) {
		return
	}
	p.planAgain(p.Timeout / 4) // a fault of a replica changes the limit, and causes no wake
	limit := p.limitOf(task)
	if limit == 0 || p.Runner != ByDeputy && (p.Runner == ByGroup) != (task.Group != "") {
		return
	}
	version := p.view.CommandVersion()
	switch left := limit + p.grace(p.Timeout/12) - p.TaskAge; {
	case left > 0:
		p.planAgainAt(p.Now.Add(left))
	case version >= fsm.ExpiryVersion:
		p.propose(ExpireTask, &fsm.ExpireTask{Node: p.Node, Share: task.Share, Task: task.ID, Replica: task.Replica, Overdue: int64(limit)})
	case p.Runner == ByDeputy && version >= fsm.OverdueVersion:
		p.propose(ExpireTask, &fsm.StopTask{Share: task.Share, Task: task.ID, Overdue: int64(limit)})
	case p.Runner == ByDeputy:
		p.propose(ExpireTask, &fsm.StopTask{Share: task.Share, Task: task.ID})
	}
}

// limitOf returns how long the task may run, or 0 if it cannot be cancelled now.
func (p *planner) limitOf(task *cairn.Task) time.Duration {
	switch active := p.view.Replica(p.share.Active); {
	case task.Kind == cairn.TaskRevert && active.Want.CheckOnly && !active.Settled():
		return 10*p.Timeout + time.Duration(min(p.share.Size/checkRate, 24*60*60))*time.Second
	case task.Kind == cairn.TaskRevert:
		return 0
	case active.ID != task.Replica:
		return p.Timeout
	case !p.view.CanRollBack(task):
		return 0
	case !task.Fault.Healthy(): // leaves time for the rollback
		return p.Timeout / 4
	}
	return p.Timeout
}

// Stopwatch measures for how long tasks with a deadline have been seen running. It uses the
// monotonic clock, because Task.StartedAt is the wall clock of another node. The zero value is ready.
type Stopwatch struct {
	mu   sync.Mutex
	seen map[cairn.ShareID]Sighting
}

// Sighting is a task and when it was first seen.
type Sighting struct {
	Task  *cairn.Task
	Since time.Time
}

// Observe records the current task of a share, which may be nil, and returns its age.
func (w *Stopwatch) Observe(id cairn.ShareID, task *cairn.Task) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !HasDeadline(task) {
		delete(w.seen, id)
		return 0
	}
	if old, ok := w.seen[id]; ok && old.Task.ID == task.ID && old.Task.Replica == task.Replica { // a rollback gets its own time
		return time.Since(old.Since)
	}
	if w.seen == nil {
		w.seen = make(map[cairn.ShareID]Sighting)
	}
	w.seen[id] = Sighting{task, time.Now()}
	return 0
}

// Running returns the tasks that were running when they were last observed.
func (w *Stopwatch) Running() map[cairn.ShareID]Sighting {
	w.mu.Lock()
	defer w.mu.Unlock()
	return maps.Clone(w.seen)
}
