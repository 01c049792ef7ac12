package cluster

import (
	"context"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// handleHeartbeat responds to a heartbeat from an authenticated node. It grants a lease only if the
// node is not fenced, is marked as up, and has applied the log entry that marks it as up. The lease
// counts from the last moment at which this node was provably the leader.
func (t *term) handleHeartbeat(node cairn.NodeID, request *peerv1.HeartbeatRequest) (*peerv1.HeartbeatResponse, error) {
	row := t.node.View().Node(node)
	if row == nil {
		return nil, fmt.Errorf("node %s: is not a member of the cluster: %w", node, cairn.ErrNotFound)
	}
	t.reports.recordHeartbeat(node, request, t.node.config.Now())
	response := &peerv1.HeartbeatResponse{Sequence: request.GetSequence()}
	// Treat a node that is isolated or cannot write its log as unresponsive.
	if t.isolation.contains(node) || request.GetLogError() != "" && t.hasWritableMajority() {
		return response, nil
	}
	grant, fenced := t.leases.RecordHeartbeat(node, request.GetAppliedIndex())
	if fenced || row.State != cairn.NodeUp {
		response.Revoked = true
		return response, nil
	}
	// Neither renew nor revoke the lease while the node is catching up or Node.Withhold has paused
	// renewal. The current lease may stay valid, because the node knows of every reassignment of
	// its replicas.
	if !grant {
		return response, nil
	}
	if age, ok := t.node.engine.ProofAge(); ok {
		response.TtlNanos, response.ProofAgeNanos = int64(t.node.config.Timing.Lease.TTL), int64(age)
	}
	return response, nil
}

// Withhold stops renewing the lease of a node that may be up, and returns once that lease has
// certainly expired. It must run on the leader.
//
// The guarantee lasts only for the leader's term, because the next leader grants leases again. The
// returned holds function reports whether the term continues. After release(index), the node gets a
// lease once it has applied that log entry. A caller that does not know its command's outcome must
// not call release. After an error, nothing is withheld.
func (n *Node) Withhold(ctx context.Context, node cairn.NodeID) (holds func() bool, release func(index uint64), err error) {
	t := n.term.Load()
	if t == nil {
		return nil, nil, n.notLeaderError()
	}
	holds = func() bool { return n.term.Load() == t }
	release = func(index uint64) { t.leases.Release(node, index) }
	if !t.leases.Withhold(node) {
		return holds, release, nil
	}
	terms := n.config.Timing.Lease
	wait := time.NewTimer(terms.TTL + terms.Margin)
	defer wait.Stop()
	select {
	case <-wait.C:
	case <-ctx.Done():
		release(0)
		return nil, nil, fmt.Errorf("node %s: may still hold a lease: %w: %w", n.nodeName(node), ctx.Err(), cairn.ErrTimeout)
	}
	if !holds() {
		return nil, nil, n.notLeaderError()
	}
	return holds, release, nil
}

// updateAllLiveness marks unresponsive nodes as down and recovered nodes as up.
func (t *term) updateAllLiveness(ctx context.Context) {
	for node := range t.node.View().Nodes() {
		t.updateNodeLiveness(ctx, node.ID)
	}
}

// updateNodeLiveness commits that a node is down if its lease has expired, or up if its heartbeats
// have resumed.
func (t *term) updateNodeLiveness(ctx context.Context, id cairn.NodeID) {
	select {
	case t.liveness <- struct{}{}:
	case <-ctx.Done():
		return
	}
	defer func() { <-t.liveness }()
	node := t.node.View().Node(id)
	if node == nil {
		t.leases.Forget(id)
		return
	}
	if _, isMoving := t.moving.Load(id); isMoving || node.State == cairn.NodeUp && t.mayBeOwnFault(id) {
		return
	}
	var newState cairn.NodeState
	switch {
	case node.State == cairn.NodeUp && t.leases.FenceIfSilent(id):
		newState = cairn.NodeDown
	case node.State == cairn.NodeDown && t.leases.HasReturned(id):
		newState = cairn.NodeUp
	default:
		return
	}
	ctx, cancel := context.WithTimeout(ctx, t.node.config.Timing.Call)
	defer cancel()
	if newState == cairn.NodeDown {
		t.commitLogWriteFailure(ctx, id)
	}
	result, err := t.node.applyLocally(ctx, &fsm.SetNodeState{Node: id, State: newState})
	if err != nil {
		// The next periodic liveness check retries the commit. Until then the node gets no lease.
		return
	}
	t.leases.RecordCommit(id, newState == cairn.NodeUp, result.Index)
	logger := t.node.config.Logger
	if newest, _, _ := t.reports.latestReport(id); newest.logError != "" {
		logger = logger.With("log_error", newest.logError)
	}
	logger.Warn("node: is "+string(newState), "node", node.Name, "silent", t.leases.SinceHeartbeat(id).Round(time.Millisecond))
}
