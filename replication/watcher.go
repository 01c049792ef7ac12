package replication

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

const (
	// debounceDelay is how long state changes are batched before this node's replicas are scanned
	// again.
	debounceDelay = time.Second
	// subscribeTimeout is how long a node may take to confirm a subscription to new-snapshot
	// notifications.
	subscribeTimeout = 10 * time.Second
	// A watch that fails quickly is retried with exponential backoff between these bounds.
	minBackoff, maxBackoff = 100 * time.Millisecond, 10 * time.Second
)

// State is this node's copy of the replicated state, with change notifications.
type State interface {
	Viewer
	// Subscribe calls notify on every change, with nil if anything may have changed. notify must
	// not block.
	Subscribe(notify func([]fsm.Change)) (cancel func())
}

// Watcher wakes this node's standbys when they have new snapshots to pull. It subscribes to
// notifications (hints) from the nodes of their active replicas, and retries unreachable nodes.
// Missed hints are not queued, so each new subscription wakes all standbys that pull from that
// node.
type Watcher struct {
	Self  cairn.NodeID
	State State
	Conn  Dial
	// Wake triggers a standby's reconcile loop. It must not block.
	Wake func(cairn.ReplicaID)
}

// Run watches until ctx ends. It uses one goroutine per watched node.
func (w *Watcher) Run(ctx context.Context) {
	changed := make(chan struct{}, 1)
	defer w.State.Subscribe(func(changes []fsm.Change) {
		if !affectsReplicas(changes) {
			return
		}
		select {
		case changed <- struct{}{}:
		default:
		}
	})()
	var watches sync.WaitGroup
	defer watches.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for running := map[cairn.NodeID]context.CancelFunc{}; ; {
		wanted := w.standbysByActiveNode(w.State.View())
		for node, stop := range running {
			if wanted[node] == nil {
				stop()
				delete(running, node)
			}
		}
		for node := range wanted {
			if running[node] == nil {
				watching, stop := context.WithCancel(ctx)
				running[node] = stop
				watches.Go(func() { w.receiveHintsWithRetries(watching, node) })
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
		if !sleep(ctx, debounceDelay) {
			return
		}
	}
}

// affectsReplicas reports whether the state changes may touch the replica table. Switching a
// share's active replica always touches that table.
func affectsReplicas(changes []fsm.Change) bool {
	for _, change := range changes {
		if change.Table == fsm.TableReplicas {
			return true
		}
	}
	return changes == nil
}

// standbysByActiveNode groups this node's standbys by the node of their active replica.
func (w *Watcher) standbysByActiveNode(view *fsm.View) map[cairn.NodeID][]cairn.ReplicaID {
	found := make(map[cairn.NodeID][]cairn.ReplicaID)
	for row := range view.ReplicasOn(w.Self) {
		share := view.Share(row.Share)
		if row.Role != cairn.RoleStandby || share == nil {
			continue
		}
		if active := view.Replica(share.Active); active != nil && active.Node != w.Self {
			found[active.Node] = append(found[active.Node], row.ID)
		}
	}
	return found
}

// receiveHintsWithRetries watches one node until ctx ends, and reconnects with backoff.
func (w *Watcher) receiveHintsWithRetries(ctx context.Context, node cairn.NodeID) {
	for delay := minBackoff; ; delay = min(2*delay, maxBackoff) {
		start := time.Now()
		_ = w.receiveHintsFromNode(ctx, node) // Every error is retried. Standbys report their own pull errors.
		if time.Since(start) > maxBackoff {
			delay = minBackoff
		}
		if !sleep(ctx, delay/2+rand.N(delay)) {
			return
		}
	}
}

func (w *Watcher) receiveHintsFromNode(ctx context.Context, node cairn.NodeID) error {
	conn, err := w.Conn(ctx, node)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	timer := time.AfterFunc(subscribeTimeout, cancel)
	defer timer.Stop()
	stream, err := peerv1.NewReplicationServiceClient(conn).Watch(ctx, &peerv1.WatchRequest{})
	if err != nil {
		return err
	}
	if _, err := stream.Recv(); err != nil {
		return err
	}
	timer.Stop()
	for _, id := range w.standbysByActiveNode(w.State.View())[node] {
		w.Wake(id)
	}
	for {
		hint, err := stream.Recv()
		if err != nil {
			return err
		}
		view := w.State.View()
		for _, id := range stringsToIDs[cairn.ReplicaID](hint.GetStandbys()) {
			if row := view.Replica(id); row != nil && row.Node == w.Self {
				w.Wake(id)
			}
		}
	}
}

// sleep waits for d. It returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}
