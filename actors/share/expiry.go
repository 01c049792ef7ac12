package share

import (
	"maps"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// PromotionTimeout is how long a planned promotion may block writes before it is cancelled.
const PromotionTimeout = policy.PromotionTimeout

// isRecycled reports whether the share is in the recycle bin and can be restored.
func isRecycled(s *cairn.Share) bool { return s.Bin.At != 0 && s.Status == cairn.StatusAvailable }

// canActorProposeExpiry reports whether the share's actor can send ExpireShare and ExpireTask: its
// node is up, and the cluster supports both commands.
func (p *planner) canActorProposeExpiry() bool {
	active := p.view.Replica(p.share.Active)
	return p.view.CommandVersion() >= fsm.ExpiryVersion && active != nil && p.view.Node(active.Node).State == cairn.NodeUp
}

// gracePeriod returns how long to wait so that the share's own actor can run a due step first. The
// result is d if the leader is planning in place of that actor (ByDeputy) and the actor is able to
// act. Otherwise it is 0.
func (p *planner) gracePeriod(d time.Duration) time.Duration {
	if p.Runner == ByDeputy && p.canActorProposeExpiry() {
		return d
	}
	return 0
}

// planRecycleBinPurge plans the permanent deletion of a share whose recycle bin retention has
// expired.
func (p *planner) planRecycleBinPurge() {
	if !isRecycled(p.share) || p.share.Bin.HasLocks {
		return
	}
	switch due := time.Unix(0, p.share.Bin.Until).Add(p.gracePeriod(p.Timeout)); {
	case due.After(p.Now):
		p.replanAt(due)
	case p.view.Clock().IsJump(p.Now.UnixNano()):
		// Either this node's clock is wrong, or the leader is about to move the deadline.
		p.replanAfter(p.Timeout)
	case p.view.IsPinnedImage(p.share): // The leader's scan purges it after its last clone.
	case p.Runner == ByDeputy:
		p.addStep(Purge, &fsm.DeleteShare{ID: p.share.ID, Binned: p.share.Bin.At})
	case p.view.CommandVersion() >= fsm.ExpiryVersion:
		p.addStep(Purge, &fsm.ExpireShare{Node: p.Node, ID: p.share.ID, Binned: p.share.Bin.At})
	}
}

// HasDeadline reports whether the task, which may be nil, is cancelled if it runs too long.
func HasDeadline(task *cairn.Task) bool {
	return task.Running() && fsm.OperationOf(task.Kind).HasDeadline(task)
}

// planOverdueTaskCancellation plans the cancellation of an overdue task. The group's actor, not the
// share's actor, cancels group tasks.
func (p *planner) planOverdueTaskCancellation() {
	task := p.view.Task(p.share.ID)
	if !HasDeadline(task) {
		return
	}
	// Poll: a replica fault shortens the task's timeout, but does not wake this actor.
	p.replanAfter(p.Timeout / 4)
	limit := p.view.TaskTimeout(task, p.Timeout)
	if limit == 0 || p.Runner != ByDeputy && (p.Runner == ByGroup) != (task.Group != "") {
		return
	}
	version := p.view.CommandVersion()
	switch left := limit + p.gracePeriod(p.Timeout/12) - p.TaskAge; {
	case left > 0:
		p.replanAt(p.Now.Add(left))
	case version >= fsm.ExpiryVersion:
		p.addStep(ExpireTask, &fsm.ExpireTask{Node: p.Node, Share: task.Share, Task: task.ID, Replica: task.Replica, Overdue: int64(limit)})
	case p.Runner == ByDeputy && version >= fsm.OverdueVersion:
		p.addStep(ExpireTask, &fsm.StopTask{Share: task.Share, Task: task.ID, Overdue: int64(limit)})
	case p.Runner == ByDeputy:
		p.addStep(ExpireTask, &fsm.StopTask{Share: task.Share, Task: task.ID})
	}
}

// Stopwatch measures how long tasks with a deadline have been running since it first observed them.
// It uses the monotonic clock, because Task.StartedAt comes from another node's wall clock. The
// zero value is ready to use.
type Stopwatch struct {
	mu   sync.Mutex
	seen map[cairn.ShareID]ObservedTask
}

// ObservedTask is a task and the time when it was first observed.
type ObservedTask struct {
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
	// Keep the start time only for the same task and replica. Rolling back a promotion changes
	// Task.Replica, which restarts the measurement.
	if old, ok := w.seen[id]; ok && old.Task.ID == task.ID && old.Task.Replica == task.Replica {
		return time.Since(old.Since)
	}
	if w.seen == nil {
		w.seen = make(map[cairn.ShareID]ObservedTask)
	}
	w.seen[id] = ObservedTask{task, time.Now()}
	return 0
}

// RunningTasks returns the tasks that were running when they were last observed.
func (w *Stopwatch) RunningTasks() map[cairn.ShareID]ObservedTask {
	w.mu.Lock()
	defer w.mu.Unlock()
	return maps.Clone(w.seen)
}
