package cluster

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// RemoveMember permanently removes a node. It must run on the leader. The removal takes effect once
// the node's record is deleted from the replicated state. Any leader then removes the node from
// Raft's configuration. A rejection is returned in Result.Err.
//
// RemoveMember waits for the configuration change. If ctx expires first, it returns
// cairn.ErrUnknownOutcome, although the record is already deleted.
func (n *Node) RemoveMember(ctx context.Context, meta fsm.Meta, id cairn.NodeID, force bool) (fsm.Result, error) {
	ctx, cancel := withDefaultTimeout(ctx, n.config.Timing.Call)
	defer cancel()
	t := n.term.Load()
	if t == nil {
		return fsm.Result{}, n.notLeaderError()
	}
	if !t.removal.TryLock() { // Two removals could each count on the other node.
		return fsm.Result{}, fmt.Errorf("node %s: another node is being removed; try again: %w", n.nodeName(id), cairn.ErrUnavailable)
	}
	defer t.removal.Unlock()
	if err := t.confirmQuorumWithout(ctx, id); err != nil {
		return fsm.Result{Err: err}, nil
	}
	result, err := n.Apply(ctx, meta, &fsm.RemoveNode{Node: id, Force: force})
	if err != nil || result.Err != nil {
		return result, err
	}
	t.wakeMembershipLoop()
	if id == n.identity.Node { // Its successor updates the configuration.
		n.awaitVoteUnneeded(ctx)
		return result, nil
	}
	for {
		if !n.isInRaftConfig(id) {
			return result, nil
		}
		select {
		case <-time.After(n.config.Timing.Raft.Heartbeat / 10):
		case <-ctx.Done():
			return result, fmt.Errorf("node %s: was removed, but is still in Raft's configuration: %w", id, cairn.ErrUnknownOutcome)
		}
	}
}

// confirmQuorumWithout waits for a new heartbeat from a majority of the voters that would remain. The
// records show a dead node as up for seconds.
func (t *term) confirmQuorumWithout(ctx context.Context, id cairn.NodeID) error {
	n, start := t.node, t.node.config.Clock()
	voters := n.voterIDs()
	remaining := slices.DeleteFunc(slices.Clone(voters), func(voter cairn.NodeID) bool { return voter == id })
	if len(remaining) == len(voters) || len(remaining) == 0 || n.View().Node(id) == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*n.config.Timing.Lease.TTL)
	defer cancel()
	for {
		silent := slices.DeleteFunc(slices.Clone(remaining), func(voter cairn.NodeID) bool {
			report, _, isHeard := t.reports.latestReport(voter)
			return n.View().Node(voter) != nil && (voter == n.identity.Node || isHeard && report.at > start && report.logError == "")
		})
		if 2*len(silent) < len(remaining) {
			return nil
		}
		select {
		case <-time.After(n.config.Timing.Raft.Heartbeat / 10):
		case <-ctx.Done():
			return fmt.Errorf("node %s: cannot be removed, because node %s does not respond and the quorum would be lost; first start or remove that node: %w",
				n.nodeName(id), n.nodeName(silent[0]), cairn.ErrPrecondition)
		}
	}
}

// stopAsRemoved stops a node whose record is deleted, once the others no longer need its vote.
func (n *Node) stopAsRemoved() {
	ctx, cancel := context.WithTimeout(n.life.ctx, n.config.Timing.Call)
	defer cancel()
	n.awaitVoteUnneeded(ctx)
	n.life.reportFatalError(n.removedError())
}

// awaitVoteUnneeded waits until this node has left Raft's configuration, or the other voters are a
// majority of it. They could otherwise not elect the leader that changes the configuration.
func (n *Node) awaitVoteUnneeded(ctx context.Context) {
	for {
		voters, view := n.voterIDs(), n.View()
		others := slices.DeleteFunc(slices.Clone(voters), func(id cairn.NodeID) bool {
			return id == n.identity.Node || view.Node(id) == nil || view.Node(id).State != cairn.NodeUp
		})
		if !slices.Contains(voters, n.identity.Node) || len(others) > len(voters)/2 {
			return
		}
		select {
		case <-time.After(n.config.Timing.Raft.Heartbeat / 10):
		case <-ctx.Done():
			return
		}
	}
}
