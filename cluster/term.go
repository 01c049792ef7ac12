package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	autopilot "github.com/hashicorp/raft-autopilot"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/consensus"
	"github.com/cairn-storage/cairn/cluster/lease"
	"github.com/cairn-storage/cairn/fsm"
)

// term holds the leader's state for one Raft term. It manages leases, membership, voters,
// checkpoints and expired tokens. It is discarded when the term ends, because everything durable is
// in the log.
type term struct {
	node    *Node
	raft    *raft.Raft
	leases  *lease.Table
	reports *heartbeatReports
	pilot   *autopilot.Autopilot
	wake    chan struct{} // signals that membership may need reconciling
	// liveness is a lock that serializes marking nodes as up or down, so that a node is never both
	// granted a lease and fenced. Sending acquires it. It is a channel so that waiters can give up,
	// because the holder waits for a Raft commit.
	liveness chan struct{}
	// moving has the IDs of the nodes that wait for the lease of their former address to expire.
	// They are not marked down, because that would start needless failovers.
	moving sync.Map
	// removal is held while a node is being removed.
	removal sync.Mutex

	startedAt time.Duration
	isolation isolation
}

// watchLeadership starts and stops the leader's background work as this node gains and loses
// leadership. The work of one term stops completely before that of the next starts.
func (n *Node) watchLeadership() {
	stop := func() {}
	defer func() { stop() }()
	for {
		select {
		case leads := <-n.engine.Terms():
			stop()
			stop = func() {}
			if leads {
				stop = n.startLeaderLoops()
			}
		case err := <-n.engine.Failed():
			n.life.reportFatalError(err)
		case <-n.life.ctx.Done():
			return
		}
	}
}

// startLeaderLoops starts the leader's goroutines for one term, and returns a function that stops
// them and waits for them.
func (n *Node) startLeaderLoops() (stop func()) {
	ctx, cancel := context.WithCancel(n.life.ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		n.runLeaderLoops(ctx)
	}()
	return func() {
		cancel()
		<-done
	}
}

func (n *Node) runLeaderLoops(ctx context.Context) {
	if !n.retryWhileLeader(ctx, "leader: cannot start its term", n.engine.BeginTerm) || !n.retryWhileLeader(ctx, "leader: cannot initialise the cluster", n.initCluster) {
		return
	}
	if n.identity.IsWitness {
		n.handOverAsWitness(ctx)
		return
	}
	n.config.Logger.Info("leader: this node leads the cluster", "node", n.identity.Name)
	t := &term{
		node: n, raft: n.engine.Raft(), leases: lease.NewTable(n.config.Timing.Lease, n.config.Clock, n.View().Index()),
		reports: newHeartbeatReports(n.config.Clock), wake: make(chan struct{}, 1), liveness: make(chan struct{}, 1),
		startedAt: n.config.Clock(),
	}
	t.updateIsolation()
	t.pilot = t.newAutopilot()
	n.term.Store(t)
	var running sync.WaitGroup
	running.Go(func() { runEvery(ctx, n.config.Timing.Heartbeat, func() { t.updateAllLiveness(ctx) }) })
	running.Go(func() { t.judgeNetwork(ctx) })
	running.Go(func() { t.reconcileMembership(ctx) })
	running.Go(func() { t.runCheckpoints(ctx) })
	running.Go(func() { runEvery(ctx, time.Minute, func() { t.deleteExpiredTokens(ctx) }) })
	for _, duty := range n.config.Duties {
		running.Go(func() { duty(ctx) })
	}
	t.pilot.Start(ctx)
	<-ctx.Done()
	n.term.Store(nil)
	running.Wait()
	<-t.pilot.Stop()
	n.config.Logger.Info("leader: this node no longer leads", "node", n.identity.Name)
}

// retryWhileLeader repeats call until it succeeds or leadership is lost, and reports whether it
// succeeded. call must be idempotent.
func (n *Node) retryWhileLeader(ctx context.Context, failureMessage string, call func(context.Context) error) bool {
	for {
		attempt, cancel := context.WithTimeout(ctx, n.config.Timing.Call)
		err := call(attempt)
		cancel()
		switch {
		case err == nil:
			return true
		case errors.Is(err, consensus.ErrNotLeader) || ctx.Err() != nil:
			return false
		}
		n.config.Logger.Warn(failureMessage, "error", err)
		select {
		case <-time.After(n.config.Timing.Raft.Heartbeat):
		case <-ctx.Done():
			return false
		}
	}
}

// runEvery invokes call at the given interval until ctx is done.
func runEvery(ctx context.Context, interval time.Duration, call func()) {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			call()
		case <-ctx.Done():
			return
		}
	}
}

// initCluster commits the first command of a new cluster, on the node that created it. It stops the
// node if the Raft state and the node's identity belong to different clusters, which means that two
// data directories were mixed.
func (n *Node) initCluster(ctx context.Context) error {
	cluster := n.View().Cluster()
	if cluster == nil && n.identity.Founder != nil {
		row := n.identity.Cluster
		row.MinPasswordLength, row.RejectsFaultyNFS42 = cairn.DefaultMinPasswordLength, true
		row.Clock.At = n.config.Now().UnixNano()
		// failpoint: founding
		_, err := n.applyLocally(ctx, &fsm.InitCluster{Cluster: row, Admin: *n.identity.Founder})
		// failpoint: founded
		return err
	}
	if cluster != nil && cluster.ID != n.identity.Cluster.ID {
		n.life.reportFatalError(fmt.Errorf("data directory %s: its state is of cluster %s, its identity of cluster %s: %w",
			n.config.DataDir, cluster.Name, n.identity.Cluster.Name, cairn.ErrCorrupt))
		return consensus.ErrNotLeader
	}
	return nil
}

// runCheckpoints proposes checkpoints at which all nodes compare their states. It does so
// periodically and after many entries, but not while the log is idle.
func (t *term) runCheckpoints(ctx context.Context) {
	timing := t.node.config.Timing
	var last uint64
	due := time.Now().Add(timing.Checkpoint)
	runEvery(ctx, min(time.Second, timing.Checkpoint), func() {
		index := t.node.View().Index()
		if index == last || time.Now().Before(due) && index-last < timing.CheckpointEntries {
			return
		}
		previous, digest := t.node.machine.LastCheckpoint()
		data := fsm.Encode(t.node.internalCommandMeta(), &fsm.Checkpoint{PrevIndex: previous, PrevDigest: digest})
		result, err := t.node.engine.Apply(ctx, data)
		if err != nil {
			// Ignore a failed checkpoint, because the next one also compares this state.
			return
		}
		last, due = result.Index, time.Now().Add(timing.Checkpoint)
	})
}

// tokenGrace is how long a used join token is retained after it expires. The machine that used it
// may not have started yet, and can register only while the token is stored.
const tokenGrace = 24 * time.Hour

// deleteExpiredTokens deletes join tokens that can no longer be used.
func (t *term) deleteExpiredTokens(ctx context.Context) {
	view, now := t.node.View(), t.node.config.Now()
	for token := range view.Tokens() {
		expiredFor := now.Sub(time.Unix(0, token.ExpiresAt))
		if len(token.UsedBy) > 0 && view.Node(token.Node) == nil {
			expiredFor -= tokenGrace
		}
		if expiredFor <= 0 {
			continue
		}
		if _, err := t.node.applyLocally(ctx, &fsm.DeleteJoinToken{ID: token.ID}); err != nil {
			t.node.config.Logger.Warn("join token: cannot delete an expired token", "node", token.Name, "error", err)
		}
	}
}
