package consensus

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/guard"
)

var errLeadershipUnconfirmed = fmt.Errorf("leader: could not confirm its leadership in time: %w", cairn.ErrUnavailable)

// ReadIndex returns a log index that covers every write acknowledged before the call. It waits
// until the local state has reached that index. Concurrent callers share one confirmation of
// leadership, provided that it started after their calls.
func (e *Engine) ReadIndex(ctx context.Context) (uint64, error) { return e.reads.Do(ctx) }

// runReadIndexRound runs the ReadIndex protocol (section 6.4 of the Raft thesis). It confirms
// leadership with the peer acknowledgements that guard.Ledger records.
func (e *Engine) runReadIndexRound(ctx context.Context) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, e.config.Timing.Read)
	defer cancel()
	if !e.Leading() {
		return 0, ErrNotLeader
	}
	i, term := e.instance.Load(), e.ready.Load()
	commit := i.CommitIndex()
	if err := e.confirmLeadership(ctx, i, term); err != nil {
		return 0, err
	}
	if err := e.WaitApplied(ctx, commit); err != nil {
		return 0, err
	}
	// Return the index of the newest entry with a command. A follower could wait forever for any
	// other index, because only commands reach its state machine.
	_, command := e.machine.appliedIndexes()
	return command, nil
}

// confirmLeadership returns once a majority has acknowledged, in this term, a message sent after
// the call started. Raft's VerifyLeader is unsuitable: it runs in the main loop, which may hang on
// the disk, and it counts responses to earlier messages.
func (e *Engine) confirmLeadership(ctx context.Context, i *instance, term uint64) error {
	start := i.ledger.Mark()
	for _, server := range e.Servers() {
		if server.Suffrage == raft.Voter && server.ID != e.config.ID {
			i.transport.Heartbeat(server, e.config.ID, term)
		}
	}
	for {
		acked, changed := i.ledger.NextAck(), e.LeaderChanged()
		if !i.isLeaderIn(term) {
			return ErrNotLeader
		}
		if proof, ok := e.leadershipProof(i, term); ok && proof.Since(start) {
			return nil
		}
		select {
		case <-acked:
		case <-changed:
		case <-ctx.Done():
			return errLeadershipUnconfirmed
		}
	}
}

func (e *Engine) leadershipProof(i *instance, term uint64) (guard.Mark, bool) {
	return i.ledger.Proof(term, e.Voters(), e.config.ID)
}

// ProofAge returns the time since the last moment at which this node was provably the only leader.
// Node leases count from that moment, not from now. ok is false if this node is not the leader.
func (e *Engine) ProofAge() (age time.Duration, ok bool) {
	if !e.Leading() {
		return 0, false
	}
	now := e.config.Clock()
	proof, ok := e.leadershipProof(e.instance.Load(), e.ready.Load())
	return max(0, now-proof.At), ok
}

// WaitApplied waits until this node's state contains the log entry at index.
func (e *Engine) WaitApplied(ctx context.Context, index uint64) error {
	if err := e.machine.waitApplied(ctx, index); err != nil {
		applied, _ := e.machine.appliedIndexes()
		return fmt.Errorf("state: is at log entry %d, and entry %d did not arrive in time: %w: %w", applied, index, err, cairn.ErrUnavailable)
	}
	return nil
}
