package cluster

import (
	"cmp"
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// ReadView performs a linearizable read. The returned state contains every command that was
// acknowledged on any node before the call. Without a leader, ReadView fails with
// cairn.ErrUnavailable, but View still works.
func (n *Node) ReadView(ctx context.Context) (*fsm.View, error) {
	ctx, cancel := withDefaultTimeout(ctx, n.config.Timing.Call)
	defer cancel()
	var stalled error
	err := n.callLeaderWithRetry(ctx, func(leader cairn.NodeID) error {
		if leader == n.identity.Node {
			_, err := n.engine.ReadIndex(ctx) // ReadIndex also waits for the local state to catch up.
			return err
		}
		index, err := n.reads.Do(ctx)
		if err != nil {
			return err
		}
		if err = n.engine.WaitApplied(ctx, index); err != nil {
			if stalled = n.LogError(); stalled != nil {
				return nil // Stop retrying: the local log cannot be written.
			}
		}
		return err
	})
	if err = cmp.Or(stalled, err); err != nil {
		return nil, err
	}
	return n.View(), nil
}

// fetchReadIndexFromLeader requests a read index from the leader. Concurrent readers on a follower
// share one call.
func (n *Node) fetchReadIndexFromLeader(ctx context.Context) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, n.config.Timing.Election)
	defer cancel()
	leader, _ := n.Leader()
	if leader == "" {
		return 0, n.noLeaderError()
	}
	conn, err := n.peers.readyConn(ctx, leader)
	if err != nil {
		return 0, err
	}
	answer, err := peerv1.NewPeerServiceClient(conn).ReadIndex(ctx, &peerv1.ReadIndexRequest{})
	if err != nil {
		return 0, fmt.Errorf("leader %s: %w: %w", leader, err, cairn.ErrUnavailable) // A read is always safe to retry.
	}
	return answer.GetIndex(), nil
}

// LastKnownView returns the newest state that this node can derive without a leader. After a start,
// View lacks all entries since the last snapshot until a leader confirms them. The result may
// include entries that are never committed, so it is only for reporting health.
func (n *Node) LastKnownView() (*fsm.View, error) {
	if leader, _ := n.Leader(); leader != "" || n.Announced() {
		return n.View(), nil
	}
	return n.engine.PreviewLog()
}
