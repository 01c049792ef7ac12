package cluster

import (
	"context"
	"errors"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// LogError returns the error that prevents this node from writing its Raft log, or nil. The error
// wraps cairn.ErrUnavailable, because the node's state is stale and other nodes must serve
// requests.
func (n *Node) LogError() error {
	err := n.engine.LogError()
	if err == nil {
		return nil
	}
	return fmt.Errorf("node %s: cannot write its log (%v); free some space in %s, or repair that disk: %w",
		n.identity.Name, err, n.config.DataDir, cairn.ErrUnavailable)
}

// hasWritableMajority reports whether a majority of voters send heartbeats and can write their
// logs. Without such a majority no failover is possible, so a node with an unwritable log keeps its
// lease.
func (t *term) hasWritableMajority() bool {
	voters, writing := t.node.engine.Voters(), 0
	for _, id := range voters {
		newest, age, heard := t.reports.latestReport(cairn.NodeID(id))
		if heard && newest.logError == "" && age < t.node.config.Timing.Lease.TTL {
			writing++
		}
	}
	return writing > len(voters)/2
}

// commitLogWriteFailure records in the replicated state that a node cannot write its Raft log, just
// before the node is marked down. The leader reports this on the node's behalf, because the node
// has no lease. The node later reports its own recovery.
func (t *term) commitLogWriteFailure(ctx context.Context, id cairn.NodeID) {
	newest, _, _ := t.reports.latestReport(id)
	c := &fsm.ReportLoops{Node: id, Failing: []cairn.LoopFailure{{
		Node: id, ID: cairn.LoopID{Loop: cairn.LoopState}, Owner: string(id), Since: t.node.config.Now().UnixNano(),
		Message: "it cannot write its log; free some space on the disk of its data directory, or repair that disk: " + newest.logError,
	}}}
	if newest.logError == "" || t.node.View().CommandVersion() < fsm.Version(c) {
		return
	}
	if _, err := t.node.applyLocally(ctx, c); err != nil {
		t.node.config.Logger.Warn("node: cannot record why it is down", "node", t.node.nodeName(id), "error", err)
	}
}

// addRecoveryAdvice appends recovery advice to an error about a damaged file in the data directory.
func addRecoveryAdvice(err error, dataDir, node string) error {
	if !errors.Is(err, cairn.ErrCorrupt) {
		return err
	}
	return fmt.Errorf("%w; the pools are not affected: check the disk, move %s away, and join again with a token from "+
		"`cairn node token create --name %s --rejoin`; without other nodes, use `cairn cluster restore`", err, dataDir, node)
}
