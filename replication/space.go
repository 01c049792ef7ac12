package replication

import (
	"context"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/block/space"
	"github.com/cairn-storage/cairn/rpc/errs"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// MeasurePool implements peerv1.ReplicationServiceServer.
func (s *Server) MeasurePool(ctx context.Context, request *peerv1.MeasurePoolRequest) (*peerv1.MeasurePoolResponse, error) {
	if _, err := s.authenticateNode(ctx); err != nil {
		return nil, errs.ToStatus(err)
	}
	if s.config.MeasurePool == nil {
		return s.UnimplementedReplicationServiceServer.MeasurePool(ctx, request)
	}
	free, err := s.config.MeasurePool(ctx, cairn.PoolID(request.GetPool()))
	if err != nil {
		return nil, errs.ToStatus(err)
	}
	return &peerv1.MeasurePoolResponse{ForData: free.ForData, ForDeleting: free.ForDeleting}, nil
}

// MeasurePool queries a node for the space that its pool has for synchronous volumes.
func (c *Client) MeasurePool(ctx context.Context, node cairn.NodeID, pool cairn.PoolID) (space.Free, error) {
	conn, err := c.conn(ctx, node)
	if err != nil {
		return space.Free{}, err
	}
	response, err := peerv1.NewReplicationServiceClient(conn).MeasurePool(ctx, &peerv1.MeasurePoolRequest{Pool: string(pool)})
	if status.Code(err) == codes.Unimplemented { // Release 0.4.0 has no reserve.
		return space.Unlimited(), nil
	} else if err != nil {
		return space.Free{}, fmt.Errorf("node %s: %w", node, convertRPCError(ctx, err))
	}
	return space.Free{ForData: response.GetForData(), ForDeleting: response.GetForDeleting()}, nil
}
