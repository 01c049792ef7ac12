package failover

import (
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// outageTracker records when this leader first saw each node as down and each pool as missing. It
// uses the monotonic clock, because the times in rows come from other leaders' wall clocks. The
// monotonic clock may stop while the machine is suspended, but a suspended leader loses its term.
//
// The tracker inspects the state after every log entry that changes a node or a pool, on the
// goroutine that applies the log. It therefore never mistakes a node that was briefly up for one
// that was down continuously.
type outageTracker struct {
	viewer Viewer
	timing Timing
	wake   chan struct{}

	mu            sync.Mutex
	down          map[cairn.NodeID]time.Time // Time when each node was first seen as down.
	missing       map[cairn.PoolID]time.Time // Time when each pool was first seen as missing.
	hasFailedPool bool
}

func newOutageTracker(viewer Viewer, timing Timing) *outageTracker {
	return &outageTracker{
		viewer: viewer, timing: timing, wake: make(chan struct{}, 1), down: make(map[cairn.NodeID]time.Time),
		missing: make(map[cairn.PoolID]time.Time),
	}
}

// handleChanges updates the tracker after a log entry and wakes the controller. nil changes mean
// that anything may have changed.
func (w *outageTracker) handleChanges(changes []fsm.Change) {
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
		w.down, w.missing = nil, nil // Changes may have been missed, so restart all measurements.
	}
	if pools {
		w.updateMissingPools(view)
	}
	if nodes {
		w.updateDownNodes(view)
	}
	w.mu.Unlock()
	w.signal()
}

// signal makes the controller start a round.
func (w *outageTracker) signal() {
	select {
	case w.wake <- struct{}{}:
	default: // A wake is already pending and covers this change.
	}
}

func (w *outageTracker) updateDownNodes(view *fsm.View) {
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

func (w *outageTracker) updateMissingPools(view *fsm.View) {
	before := w.missing
	w.missing, w.hasFailedPool = make(map[cairn.PoolID]time.Time), false
	for pool := range view.Pools() {
		w.hasFailedPool = w.hasFailedPool || pool.Fault.Code == cairn.FaultDisk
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

// missingSince returns when the pool was first seen as missing. lost reports whether Timing.Missing
// has passed since then. That grace period allows for disks that are mounted shortly after the
// server starts.
func (w *outageTracker) missingSince(id cairn.PoolID) (since time.Time, lost bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	since, known := w.missing[id]
	return since, known && time.Since(since) >= w.timing.Missing
}

// hasOutages reports whether any node is down or any pool is missing or has failed.
func (w *outageTracker) hasOutages() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.down) > 0 || len(w.missing) > 0 || w.hasFailedPool
}

// lastPossibleWriteTime returns the latest time at which the node may have accepted a write. For a
// node that is down, that is when this leader first saw it as down: the node's lease expired before
// that state was committed. For any other node it is the current time.
func (w *outageTracker) lastPossibleWriteTime(node cairn.NodeID) time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	if since, down := w.down[node]; down {
		return since
	}
	return time.Now()
}
