package failover

import (
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// watch is what a leader sees happen in its term. It counts time itself, on the monotonic clock: rows carry wall clock times
// of other leaders. That clock may stop while the machine sleeps, but a leader that slept has lost its term.
//
// It looks at the state after every entry that changes a node or a pool, on the goroutine of the log, so a node that was up
// for a moment is never taken for one that was down all the time.
type watch struct {
	viewer Viewer
	timing Timing
	wake   chan struct{}

	mu      sync.Mutex
	down    map[cairn.NodeID]time.Time // since when it is known as down
	missing map[cairn.PoolID]time.Time // since when it is known as missing
}

func newWatch(viewer Viewer, timing Timing) *watch {
	return &watch{
		viewer: viewer, timing: timing, wake: make(chan struct{}, 1), down: make(map[cairn.NodeID]time.Time),
		missing: make(map[cairn.PoolID]time.Time),
	}
}

// changed is the subscriber. nil means that everything may have changed.
func (w *watch) changed(changes []fsm.Change) {
	nodes, pools := changes == nil, changes == nil
	for _, change := range changes {
		switch change.Table {
		case fsm.TableNodes:
			nodes = true
		case fsm.TablePools:
			pools = true
		}
	}
	if !nodes && !pools {
		return
	}
	w.mu.Lock()
	view := w.viewer.View()
	if changes == nil {
		w.down, w.missing = nil, nil // the changes in between are unknown
	}
	if pools {
		w.seePools(view)
	}
	if nodes {
		w.seeNodes(view)
	}
	w.mu.Unlock()
	select {
	case w.wake <- struct{}{}:
	default: // a wake is waiting: it will see this change, too
	}
}

func (w *watch) seeNodes(view *fsm.View) {
	before := w.down
	w.down = make(map[cairn.NodeID]time.Time)
	for node := range view.Nodes() {
		if node.State != cairn.NodeDown {
			continue
		}
		since, known := before[node.ID]
		if !known {
			since = time.Now()
		}
		w.down[node.ID] = since
	}
}

func (w *watch) seePools(view *fsm.View) {
	before := w.missing
	w.missing = make(map[cairn.PoolID]time.Time)
	for pool := range view.Pools() {
		if pool.Fault.Code != cairn.FaultPool {
			continue
		}
		since, known := before[pool.ID]
		if !known {
			since = time.Now()
		}
		w.missing[pool.ID] = since
	}
}

// missingSince returns since when a pool is known as missing. lost reports whether that is long enough not to wait for it any more: disks may
// be mounted a little later than servers are started.
func (w *watch) missingSince(id cairn.PoolID) (since time.Time, lost bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	since, known := w.missing[id]
	return since, known && time.Since(since) >= w.timing.Missing
}

// busy reports whether anything may wait for a decision.
func (w *watch) busy() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.down) > 0 || len(w.missing) > 0
}

// lastWrite is the latest moment at which a node can have written. The lease of one that is down had ended before it was
// committed as down, and this leader has seen that commit or one of a later moment.
func (w *watch) lastWrite(node cairn.NodeID) time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	if since, down := w.down[node]; down {
		return since
	}
	return time.Now()
}
