package leader

import (
	"sync"
	"sync/atomic"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/failover"
	"github.com/cairn-storage/cairn/fsm"
)

// taskWatcher tracks the running tasks that have a deadline. It runs on the goroutine that applies the
// Raft log, so it sees every task.
type taskWatcher struct {
	viewer failover.Viewer
	tasks  share.Stopwatch
	// havePoolsChanged is set when a node or pool changes, which may make room for a replica.
	havePoolsChanged atomic.Bool
	mu               sync.Mutex // serializes handleChanges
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
	view := w.viewer.View()
	if changes == nil {
		for id := range w.tasks.RunningTasks() {
			shares = append(shares, id)
		}
		for task := range view.Tasks("") {
			shares = append(shares, task.Share)
		}
	}
	for _, id := range shares {
		w.tasks.Observe(id, view.Task(id))
	}
	return true
}
