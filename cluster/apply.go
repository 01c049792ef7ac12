package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/consensus"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// Apply proposes a command and waits for its result. A follower forwards to the leader only
// commands about itself: its registration, pools and reports.
//
// A rejection by the state machine is returned in Result.Err. An error means that the command was
// not decided: cairn.ErrUnavailable and cairn.ErrUpgrade guarantee that it had no effect. After
// cairn.ErrUnknownOutcome it may have been applied, so retry with the same idempotency token.
func (n *Node) Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error) {
	if err := n.checkNodesKnow(c); err != nil {
		return fsm.Result{}, err
	}
	data := fsm.Encode(meta.KnownTo(n.View().CommandVersion()), c)
	ctx, cancel := withDefaultTimeout(ctx, n.config.Timing.Call)
	defer cancel()
	if checkNodeMaySendCommand(n.identity.Node, meta, c) == nil {
		return n.applyOrForward(ctx, data)
	}
	// Do not forward the command, because this node built it from decisions that it made as leader.
	// If another node leads now, the caller must send the original request to that node.
	for {
		result, err := n.engine.Apply(ctx, data)
		if !errors.Is(err, consensus.ErrNotLeader) {
			return result, err
		}
		leader, _, err := n.AwaitLeader(ctx)
		switch {
		case err != nil:
			return fsm.Result{}, err
		case leader != n.identity.Node:
			return fsm.Result{}, n.notLeaderError()
		}
	}
}

// AwaitLeader returns the leader's ID and address. It waits for an election for at most
// Timing.Election, then fails with a cairn.ErrUnavailable that reports how many voters seem
// reachable.
func (n *Node) AwaitLeader(ctx context.Context) (cairn.NodeID, string, error) {
	timeout := time.NewTimer(n.config.Timing.Election)
	defer timeout.Stop()
	for {
		changed := n.engine.LeaderChanged()
		if leader, address := n.Leader(); leader != "" {
			return leader, address, nil
		}
		select {
		case <-changed:
		case <-timeout.C:
			return "", "", n.noLeaderError()
		case <-ctx.Done():
			return "", "", n.noLeaderError()
		}
	}
}

// applyOrForward proposes a command about this node, locally or through the leader. It retries only
// after an error that guarantees that the command had no effect.
func (n *Node) applyOrForward(ctx context.Context, data []byte) (result fsm.Result, err error) {
	err = n.callLeaderWithRetry(ctx, func(leader cairn.NodeID) (err error) {
		if leader == n.identity.Node {
			result, err = n.engine.Apply(ctx, data)
		} else {
			result, err = n.forwardToLeader(ctx, leader, data)
		}
		return err
	})
	return result, err
}

// forwardToLeader sends a command to the leader without retrying.
func (n *Node) forwardToLeader(ctx context.Context, leader cairn.NodeID, data []byte) (fsm.Result, error) {
	// gRPC keeps redialing a dead leader. Give up after one election timeout, when another node
	// should lead.
	connecting, cancel := context.WithTimeout(ctx, n.config.Timing.Election)
	defer cancel()
	conn, err := n.peers.readyConn(connecting, leader)
	if err != nil {
		return fsm.Result{}, err
	}
	// failpoint: forwarding
	response, err := peerv1.NewPeerServiceClient(conn).Apply(ctx, &peerv1.ApplyRequest{Command: data})
	// failpoint: forwarded
	if err != nil {
		if refused := errorFromStatus(err); errors.Is(refused, cairn.ErrDenied) {
			return fsm.Result{}, refused
		}
		return fsm.Result{}, fmt.Errorf("leader %s: %w: %w", leader, err, cairn.ErrUnknownOutcome)
	}
	if err := errorFromPB(response.GetUndecided()); err != nil {
		return fsm.Result{}, err
	}
	result := fsm.Result{
		ID: response.GetId(), Index: response.GetIndex(), Replayed: response.GetReplayed(), Err: errorFromPB(response.GetRefused()),
	}
	for _, part := range response.GetEach() {
		result.Each = append(result.Each, errorFromPB(part.GetRefused()))
	}
	return result, nil
}

// callLeaderWithRetry invokes call with the current leader's ID, and retries for up to
// Timing.Election if that node is unavailable or no longer leads. call must return
// consensus.ErrNotLeader or cairn.ErrUnavailable only if it had no effect.
func (n *Node) callLeaderWithRetry(ctx context.Context, call func(cairn.NodeID) error) error {
	timeout := time.NewTimer(n.config.Timing.Election)
	defer timeout.Stop()
	for {
		changed := n.engine.LeaderChanged()
		var err error
		if leader, _ := n.Leader(); leader == "" {
			err = n.noLeaderError()
		} else if err = call(leader); err == nil || !errors.Is(err, consensus.ErrNotLeader) && !errors.Is(err, cairn.ErrUnavailable) {
			return err
		}
		if errors.Is(err, consensus.ErrNotLeader) {
			err = n.noLeaderError()
		}
		select {
		case <-changed:
		case <-time.After(n.config.Timing.Raft.Heartbeat / 4):
			// Retry after a delay, because the same leader may have become ready.
		case <-timeout.C:
			return err
		case <-ctx.Done():
			return err
		}
	}
}

// noLeaderError returns an error that lists the voters that gossip can reach and the quorum size.
func (n *Node) noLeaderError() error {
	voters := n.engine.Voters()
	reachable := []string{}
	for _, m := range n.gossip.Members() {
		if slices.Contains(voters, raftID(m.ID)) {
			reachable = append(reachable, n.nodeName(m.ID))
		}
	}
	slices.Sort(reachable)
	if len(reachable) > len(voters)/2 {
		return fmt.Errorf("cluster: has no leader that this node reaches, although %d of %d voters seem to answer %v; try another node: %w",
			len(reachable), len(voters), reachable, cairn.ErrUnavailable)
	}
	return fmt.Errorf("cluster: has no leader; %d of %d voters seem to answer %v, but %d are needed: %w",
		len(reachable), len(voters), reachable, len(voters)/2+1, cairn.ErrUnavailable)
}

// nodeName returns the name of a node, or its ID if the node is unknown.
func (n *Node) nodeName(id cairn.NodeID) string {
	if node := n.View().Node(id); node != nil {
		return node.Name
	}
	return string(id)
}

// withDefaultTimeout applies timeout to ctx unless ctx already has a deadline.
func withDefaultTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, timeout)
}

// internalCommandMeta returns the metadata for a command that the cluster itself issues.
func (n *Node) internalCommandMeta() fsm.Meta {
	return fsm.Meta{At: n.config.Now().UnixNano(), Actor: "cluster"}
}

// applyLocally proposes a leader-only command through the local engine. It never forwards, because
// the command would be invalid in another leader's term.
func (n *Node) applyLocally(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	data := fsm.Encode(n.internalCommandMeta(), c)
	result, err := n.engine.Apply(ctx, data)
	if err != nil {
		return fsm.Result{}, err
	}
	return result, result.Err
}

// checkNodesKnow returns cairn.ErrUpgrade if a node could not decode the command.
func (n *Node) checkNodesKnow(c fsm.Command) error {
	if old := n.View().OutdatedNodeNames(fsm.Version(c)); len(old) > 0 {
		return fmt.Errorf("%s: runs an older version of Cairn that does not know this request; upgrade it first: %w", strings.Join(old, ", "), cairn.ErrUpgrade)
	}
	return nil
}
