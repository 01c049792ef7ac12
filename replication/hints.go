package replication

import (
	"iter"
	"maps"
	"slices"
	"sync"

	"github.com/cairn-storage/cairn"
)

// hintsPerMessage limits the new-snapshot notifications in one message, to stay far below gRPC's
// size limit.
const hintsPerMessage = 1000

// Hints notifies nodes that their standbys may have new snapshots to pull. A hint for a node that
// is not subscribed is dropped. That is safe, because a node wakes all its standbys when it
// subscribes, and standbys also poll periodically. The zero value is ready to use.
type Hints struct {
	mu            sync.Mutex
	subscriptions map[cairn.NodeID]*subscription
}

// subscription is one node's subscription to hints (new-snapshot notifications). Undelivered hints
// are merged, so it holds at most one per standby.
type subscription struct {
	hints    *Hints
	pending  map[cairn.ReplicaID]struct{} // standbys with undelivered notifications; guarded by hints.mu
	signal   chan struct{}                // wakes the subscriber when notifications are pending
	replaced chan struct{}                // closed when the node subscribes again
}

// Publish notifies node that its standby may have a new snapshot to pull. It never blocks.
func (h *Hints) Publish(node cairn.NodeID, standby cairn.ReplicaID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	w := h.subscriptions[node]
	if w == nil {
		return
	}
	w.pending[standby] = struct{}{}
	select {
	case w.signal <- struct{}{}:
	default: // The subscriber has already been signalled.
	}
}

// subscribe registers a node's subscription. It replaces any older one, which belongs to a
// connection that the node has abandoned.
func (h *Hints) subscribe(node cairn.NodeID) *subscription {
	w := &subscription{hints: h, pending: make(map[cairn.ReplicaID]struct{}), signal: make(chan struct{}, 1), replaced: make(chan struct{})}
	h.mu.Lock()
	defer h.mu.Unlock()
	if old := h.subscriptions[node]; old != nil {
		close(old.replaced)
	}
	if h.subscriptions == nil {
		h.subscriptions = make(map[cairn.NodeID]*subscription)
	}
	h.subscriptions[node] = w
	return w
}

func (h *Hints) unsubscribe(node cairn.NodeID, w *subscription) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.subscriptions[node] == w {
		delete(h.subscriptions, node)
	}
}

// takePendingHintBatches removes all undelivered new-snapshot notifications, and returns their
// standby IDs in message-sized batches.
func (w *subscription) takePendingHintBatches() iter.Seq[[]string] {
	w.hints.mu.Lock()
	pending := w.pending
	w.pending = make(map[cairn.ReplicaID]struct{})
	w.hints.mu.Unlock()
	return slices.Chunk(idsToStrings(slices.Sorted(maps.Keys(pending))), hintsPerMessage)
}
