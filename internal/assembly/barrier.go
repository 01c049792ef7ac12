package assembly

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/barrier"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// barrierStorage adapts this node's replicas to barrier.Storage, so that they can be snapshotted at
// the same instant as replicas on other nodes.
type barrierStorage struct{ *replica.Locker }

// Enter implements barrier.Storage.
func (v barrierStorage) Enter(ctx context.Context, cuts []drivers.SnapshotRequest) (barrier.Session, error) {
	visit, err := v.Locker.Lock(ctx, cuts)
	if err != nil {
		return nil, err
	}
	return visit, nil
}

// newSnapshotBarrier creates both sides of the protocol that snapshots several replicas at one
// point in time: the coordinator, and the server that answers coordinators on other nodes.
func newSnapshotBarrier(member *cluster.Node, visitor *replica.Locker, patience int) (*barrier.Coordinator, *barrier.Server) {
	coordinator := &barrier.Coordinator{Self: member.Identity().Node, Storage: barrierStorage{visitor}, Conn: member.ReadyConn, Patience: patience}
	return coordinator, &barrier.Server{Storage: barrierStorage{visitor}, Patience: patience, Admit: func(ctx context.Context) error {
		caller, err := cluster.Caller(ctx)
		if err != nil {
			return err
		}
		return checkIsNode(ctx, caller, member.View(), member.ReadView)
	}}
}

// checkIsNode rejects a caller only by the current state, because a node that has just started may
// not have applied its log yet.
func checkIsNode(ctx context.Context, caller cairn.NodeID, local *fsm.View, readCurrent func(context.Context) (*fsm.View, error)) error {
	if local.Node(caller) != nil {
		return nil
	}
	current, err := readCurrent(ctx)
	if err != nil {
		return fmt.Errorf("membership of node %s: %w", caller, err)
	}
	if current.Node(caller) == nil {
		return fmt.Errorf("node %s: is not a node of the cluster: %w", caller, cairn.ErrDenied)
	}
	return nil
}
