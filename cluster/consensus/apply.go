package consensus

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// ErrNotLeader is returned by Apply and ReadIndex on a node that is not the leader. The call had no
// effect.
var ErrNotLeader = errors.New("not the leader")

// defaultTimeout is the timeout for calls whose context has no deadline.
const defaultTimeout = 10 * time.Second

// Apply proposes a command and waits for its result. Concurrent calls share log entries and disk
// writes. ErrNotLeader and cairn.ErrUnavailable guarantee that the command had no effect; after
// cairn.ErrUnknownOutcome it may still be committed.
func (e *Engine) Apply(ctx context.Context, data []byte) (fsm.Result, error) {
	ctx, cancel := withDefaultTimeout(ctx)
	defer cancel()
	if _, err := e.writableInstance(ctx); err != nil {
		return fsm.Result{}, err
	}
	return e.queue.submit(ctx, data)
}

// proposeEntry proposes the commands as one log entry and returns their results in order. An error
// applies to all of them.
func (e *Engine) proposeEntry(commands [][]byte, deadline time.Time) ([]fsm.Result, error) {
	i, err := e.writableInstance(e.ctx)
	if err != nil {
		return nil, err
	}
	entry := commands[0]
	if len(commands) > 1 {
		entry = fsm.Bundle(commands)
	}
	// failpoint: proposing
	future := i.Apply(entry, enqueueTimeout(deadline))
	resolved := make(chan error, 1)
	go func() { resolved <- e.awaitProposal(future) }()
	select {
	case err := <-resolved:
		if err != nil {
			return nil, err
		}
	case <-i.done:
		// Stop waiting, because the future may never resolve: at shutdown Raft abandons committed
		// but unapplied entries, and a hung disk never completes a write.
		return nil, fmt.Errorf("raft: was stopped: %w", cairn.ErrUnknownOutcome)
	}
	// failpoint: committed
	result, ok := future.Response().(fsm.Result)
	if !ok {
		return nil, fmt.Errorf("raft: the entry was applied before it was proposed: %w", cairn.ErrUnknownOutcome)
	}
	if len(commands) > 1 {
		return result.Bundle, nil
	}
	return []fsm.Result{result}, nil
}

// batchLimits returns the maximum number of entries in flight and of commands per entry. It allows
// only one command per entry while any node is too old to decode a batch.
func (e *Engine) batchLimits() (entries, commands int) {
	if e.machine.View().CommandVersion() < fsm.BundleVersion {
		return math.MaxInt, 1
	}
	return maxInFlight, maxBundled
}

// BeginTerm makes a new leader ready to serve. It commits an entry in the leader's term and waits
// until all earlier entries are applied. Until then the leader does not know the commit index and
// must not serve reads.
func (e *Engine) BeginTerm(ctx context.Context) error {
	i := e.instance.Load()
	term := i.CurrentTerm()
	if err := e.commitBarrier(ctx); err != nil {
		return err
	}
	if i != e.instance.Load() || !i.isLeaderIn(term) {
		return ErrNotLeader
	}
	e.ready.Store(term)
	e.broadcastCommit()
	return nil
}

// commitBarrier commits an empty entry and returns when all earlier entries have been applied.
func (e *Engine) commitBarrier(ctx context.Context) error {
	ctx, cancel := withDefaultTimeout(ctx)
	defer cancel()
	i, err := e.writableInstance(ctx)
	if err != nil {
		return err
	}
	deadline, _ := ctx.Deadline()
	done := make(chan error, 1)
	go func() {
		future := i.Barrier(enqueueTimeout(deadline))
		err := e.awaitProposal(future)
		if entry, ok := future.(raft.IndexFuture); ok && err == nil {
			// The state machine never sees a barrier, so advance its index here, even if the caller
			// has given up. Otherwise a reader would wait for this index until the next command.
			e.machine.advanceAppliedIndex(entry.Index(), 0)
		}
		done <- err
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return fmt.Errorf("raft: no answer before the deadline: %w", cairn.ErrUnknownOutcome)
	}
}

// withDefaultTimeout applies defaultTimeout to ctx unless ctx already has a deadline.
func withDefaultTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, defaultTimeout)
}

// enqueueTimeout returns how long Raft may take to accept an entry. The result is always positive,
// because Raft treats zero or less as no timeout.
func enqueueTimeout(deadline time.Time) time.Duration {
	return max(time.Until(deadline), time.Millisecond)
}

// writableInstance returns the Raft instance if it can accept proposals. An error guarantees that
// nothing was proposed.
func (e *Engine) writableInstance(ctx context.Context) (*instance, error) {
	if err := ctx.Err(); err != nil {
		return nil, fmt.Errorf("raft: %w: %w", err, cairn.ErrUnavailable)
	}
	i := e.instance.Load()
	if !i.isLeaderIn(i.CurrentTerm()) {
		return nil, ErrNotLeader
	}
	if waiting := e.DiskWaiting(); waiting > e.config.Timing.DiskLimit {
		return nil, fmt.Errorf("raft: the leader's disk has not answered for %s: %w", waiting.Round(time.Millisecond), cairn.ErrUnavailable)
	}
	return i, nil
}

// awaitProposal waits until Raft commits or abandons a proposal, and translates the error.
func (e *Engine) awaitProposal(future raft.Future) error {
	err := future.Error()
	if errors.Is(err, raft.ErrLeadershipTransferInProgress) {
		e.watchForStuckTransfer()
	}
	return translateRaftError(err)
}

// translateRaftError maps a Raft error to an error that tells whether the entry may still be
// committed.
func translateRaftError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, raft.ErrNotLeader):
		return ErrNotLeader
	case errors.Is(err, raft.ErrEnqueueTimeout), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return fmt.Errorf("raft: %w: %w", err, cairn.ErrUnavailable)
	default: // Leadership was lost, Raft shut down, or the local write failed after replication started.
		return fmt.Errorf("raft: %w: %w", err, cairn.ErrUnknownOutcome)
	}
}

// watchForStuckTransfer monitors a leadership transfer that blocks writes, and restarts Raft if the
// transfer is stuck. Its goroutine exits with the engine's context.
func (e *Engine) watchForStuckTransfer() {
	go func() {
		if e.transfer.DetectStuck(e.ctx) {
			select {
			case e.restarts <- "a leadership transfer never finished, and every write was rejected":
			default: // A restart is already pending.
			}
		}
	}()
}

// probeRaftAcceptsWrites commits a barrier to test whether Raft accepts writes.
func (e *Engine) probeRaftAcceptsWrites(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, e.config.Timing.Heartbeat)
	defer cancel()
	return e.commitBarrier(ctx)
}

func lastLogPosition(r *raft.Raft) (index, term uint64) {
	stats := r.Stats()
	term, _ = strconv.ParseUint(stats["last_log_term"], 10, 64) // Raft formatted the number, so parsing cannot fail.
	return r.LastIndex(), term
}
