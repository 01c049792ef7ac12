// Package barrier snapshots several replicas, on any nodes, at a single point in time. If a client
// sent write B after write A was acknowledged, the snapshots never contain B without A.
//
// A Coordinator leads all nodes through four steps in lockstep: enter (lock the replicas), hold
// (quiesce writes), cut (take the snapshots) and release (resume writes). Each node's Storage
// implements the steps. The package does not depend on pools or protocols, does not track which
// replica is active, and does not manage the resulting snapshots. DESIGN.md proves that the
// snapshots are consistent.
package barrier

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/group"
	"github.com/cairn-storage/cairn/drivers"
)

const (
	// maxQuiesce is the longest time for which client writes are quiesced.
	maxQuiesce = 500 * time.Millisecond
	// stepTimeout is the timeout of the enter and release steps, which do not block clients. It is
	// long because a replica's actor may have to finish its pass first.
	stepTimeout = 10 * time.Second
)

// Coordinator implements group.Barrier. It is safe for concurrent use.
type Coordinator struct {
	Self cairn.NodeID
	// Storage is the local node's storage.
	Storage Storage
	// Conn returns an established connection to another node.
	Conn func(ctx context.Context, node cairn.NodeID) (*grpc.ClientConn, error)
	// Patience is the cluster's timeout scale factor, which also applies to how long clients wait.
	// The default is 1.
	Patience int
}

// participant is a local or remote node in a barrier. It releases its locks and resumes writes when
// the context that it was created with is cancelled.
type participant interface {
	lockReplicas(cuts []drivers.SnapshotRequest) error
	quiesceWrites(quiesceLimit time.Duration, alone bool) error
	takeSnapshots() error
	// resumeWrites resumes client writes and returns how long they were quiesced.
	resumeWrites() (time.Duration, error)
}

// Cut takes all snapshots at a single point in time, and returns the longest time for which client
// writes were quiesced. After an error, some snapshots may exist, and all of them must be
// discarded.
//
// Cut returns cairn.ErrExists if a snapshot already exists, because that snapshot is from a
// different time. It returns cairn.ErrTimeout if the snapshots could not be taken within the
// quiesce limit, and cairn.ErrBusy if another operation is using a replica.
func (c *Coordinator) Cut(ctx context.Context, members []group.Member) (held time.Duration, err error) {
	cuts := make(map[cairn.NodeID][]drivers.SnapshotRequest)
	for _, m := range members {
		cuts[m.Node] = append(cuts[m.Node], drivers.SnapshotRequest{Replica: m.Replica, Epoch: m.Epoch, Snapshot: m.Snapshot})
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil) // Resume writes on all nodes, whatever the outcome.
	participants := make(map[cairn.NodeID]participant)
	for node := range cuts {
		if node == c.Self {
			participants[node] = newLocalParticipant(ctx, c.Storage, c.Patience)
		} else {
			participants[node] = &remoteParticipant{ctx: ctx, node: node, conn: c.Conn}
		}
	}
	// runStepOnAllNodes runs a step on all nodes concurrently and waits for them. The first failure
	// cancels the barrier on all nodes.
	runStepOnAllNodes := func(limit time.Duration, step func(cairn.NodeID, participant) error) error {
		var steps errgroup.Group
		for node, p := range participants {
			steps.Go(func() error {
				timeout := time.AfterFunc(limit, func() { cancel(fmt.Errorf("node %s: did not finish within %s: %w", node, limit, cairn.ErrTimeout)) })
				defer timeout.Stop()
				err := step(node, p)
				if err != nil {
					err = fmt.Errorf("node %s: %w", node, err)
					cancel(err)
				}
				return err
			})
		}
		if steps.Wait() != nil {
			return context.Cause(ctx)
		}
		return nil
	}
	quiesceLimit, stepLimit := maxQuiesce*time.Duration(max(1, c.Patience)), stepTimeout*time.Duration(max(1, c.Patience))
	if err := runStepOnAllNodes(stepLimit, func(node cairn.NodeID, p participant) error { return p.lockReplicas(cuts[node]) }); err != nil {
		return 0, fmt.Errorf("barrier: lock replicas: %w", err)
	}
	if err := runStepOnAllNodes(quiesceLimit, func(_ cairn.NodeID, p participant) error {
		return p.quiesceWrites(quiesceLimit, len(participants) == 1)
	}); err != nil {
		return 0, fmt.Errorf("barrier: quiesce writes: %w", err)
	}
	if err := runStepOnAllNodes(quiesceLimit, func(_ cairn.NodeID, p participant) error { return p.takeSnapshots() }); err != nil {
		return 0, fmt.Errorf("barrier: take snapshots: %w", err)
	}
	times := make(chan time.Duration, len(participants))
	err = runStepOnAllNodes(stepLimit, func(_ cairn.NodeID, p participant) error {
		held, err := p.resumeWrites()
		times <- held
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("barrier: resume writes: %w", err)
	}
	for range participants {
		held = max(held, <-times)
	}
	return held, nil
}
