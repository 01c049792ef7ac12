// Package peer gives the API server access to the disks, reconcile loops and standby replicas of
// any node. It also implements the gRPC services that other nodes call for that purpose.
package peer

import (
	"context"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/errs"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// Dialer connects to other nodes.
type Dialer interface {
	Conn(ctx context.Context, node cairn.NodeID) (*grpc.ClientConn, error)
}

// newLocalOrRemoteCall returns a function that runs a request on a given node: directly if that is
// this node, and otherwise over gRPC.
func newLocalOrRemoteCall[Q, A any](peers Dialer, self cairn.NodeID, local func(context.Context, Q) (A, error),
	remote func(peerv1.StorageServiceClient, context.Context, Q, ...grpc.CallOption) (A, error),
) func(context.Context, cairn.NodeID, Q) (A, error) {
	return func(ctx context.Context, node cairn.NodeID, request Q) (response A, err error) {
		if node == self {
			return local(ctx, request)
		}
		conn, err := peers.Conn(ctx, node)
		if err != nil {
			return response, err
		}
		response, err = remote(peerv1.NewStorageServiceClient(conn), ctx, request)
		return response, errs.FromCall(err, true, false)
	}
}
