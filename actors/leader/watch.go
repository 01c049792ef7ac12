package leader

import (
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/failover"
	"github.com/cairn-storage/cairn/fsm"
)

// watch records which tasks with a deadline run, and which promotions were cancelled, in this term.
// It runs on the goroutine of the log, so it misses no task.
type watch struct {
	viewer failover.Viewer
	tasks  share.Stopwatch

	mu        sync.Mutex
	cancelled map[cairn.ShareID]share.Sighting
}

// changed observes the changes of one log entry, and reports whether they concern the limiter. nil
// means that everything may have changed.
func (w *watch) changed(changes []fsm.Change) (concerns bool) {
	var shares []cairn.ShareID
	for _, change := range changes {
		switch change.Table {
		case fsm.TableTasks:
			shares, concerns = append(shares, cairn.ShareID(change.Key)), true
		case fsm.TableNodes, fsm.TablePools, fsm.TableMoves:
			concerns = true
		}
	}
	if changes != nil && len(shares) == 0 {
		return concerns
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	view, running := w.viewer.View(), w.tasks.Running()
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
			w.cancelled[id] = share.Sighting{Task: task, Since: time.Now()}
		}
		w.tasks.Observe(id, task)
	}
	return true
}

func isCancelledPromotion(task *cairn.Task) bool {
	return task.Kind == cairn.TaskPromote && !task.Running() && task.State != cairn.TaskSucceeded && task.Fault.Code != cairn.FaultNodeDown
}

// cooldown returns the target of the share's last cancelled promotion, and what is left of the wait after it.
func (w *watch) cooldown(id cairn.ShareID, wait time.Duration) (cairn.ReplicaID, time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if last, ok := w.cancelled[id]; ok {
		return last.Task.Target(), wait - time.Since(last.Since)
	}
	return "", 0
}
