package leader

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/failover"
	"github.com/cairn-storage/cairn/fsm"
)

// taskWatcher tracks the running tasks that have a deadline, and the promotions that were cancelled
// during this term. It runs on the goroutine that applies the Raft log, so it sees every task.
type taskWatcher struct {
	viewer failover.Viewer
	tasks  share.Stopwatch
	// havePoolsChanged is set when a node or pool changes, which may make room for a replica.
	havePoolsChanged atomic.Bool

	mu        sync.Mutex
	cancelled map[cairn.ShareID]share.ObservedTask
}

// handleChanges processes the changes of one log entry, and reports whether the limiter should run.
// nil changes mean that anything may have changed.
func (w *taskWatcher) handleChanges(changes []fsm.Change) (wakeLimiter bool) {
	var shares []cairn.ShareID
	for _, change := range changes {
		switch change.Table {
		case fsm.TableTasks:
			shares, wakeLimiter = append(shares, cairn.ShareID(change.Key)), true
		case fsm.TableNodes, fsm.TablePools:
			w.havePoolsChanged.Store(true)
			wakeLimiter = true
		case fsm.TableMoves:
			wakeLimiter = true
		}
	}
	if changes != nil && len(shares) == 0 {
		return wakeLimiter
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	view, running := w.viewer.View(), w.tasks.RunningTasks()
	if changes == nil {
		for id := range running {
			shares = append(shares, id)
		}
		for task := range view.Tasks("") {
			shares = append(shares, task.Share)
		}
	}
	for _, id := range shares {
		task := view.Task(id)
		if old := running[id].Task; task == nil {
			delete(w.cancelled, id)
		} else if old != nil && old.ID == task.ID && isCancelledPromotion(task) {
			w.cancelled[id] = share.ObservedTask{Task: task, Since: time.Now()}
		}
		w.tasks.Observe(id, task)
	}
	return true
}

func isCancelledPromotion(task *cairn.Task) bool {
	return task.Kind == cairn.TaskPromote && !task.Running() && task.State != cairn.TaskSucceeded && task.Fault.Code != cairn.FaultNodeDown
}

// promotionCooldown returns the target of the share's last cancelled promotion, and the time that
// remains of the cooldown after it.
func (w *taskWatcher) promotionCooldown(id cairn.ShareID, wait time.Duration) (cairn.ReplicaID, time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if last, ok := w.cancelled[id]; ok {
		return last.Task.Target(), wait - time.Since(last.Since)
	}
	return "", 0
}
