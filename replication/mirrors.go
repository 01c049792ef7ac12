package replication

import (
	"context"
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/errs"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// GetMirrorStates implements peerv1.ReplicationServiceServer.
func (s *Server) GetMirrorStates(ctx context.Context, request *peerv1.GetMirrorStatesRequest) (*peerv1.GetMirrorStatesResponse, error) {
	if _, err := s.authenticateNode(ctx); err != nil {
		return nil, errs.ToStatus(err)
	}
	response := &peerv1.GetMirrorStatesResponse{}
	if s.config.Mirrors == nil {
		return response, nil
	}
	for _, primary := range request.GetPrimaries() {
		for _, m := range s.config.Mirrors(cairn.ReplicaID(primary)) {
			state := &peerv1.MirrorState{
				Replica: string(m.Replica), Member: m.IsMember, CatchingUp: m.IsCatchingUp, LatencyNs: int64(m.Latency), Compared: m.Compared, Total: m.Total,
				RemainingMs: m.Remaining.Milliseconds(), Queued: m.IsQueued,
			}
			if m.Err != nil {
				state.Error = strings.ToValidUTF8(m.Err.Error(), "?") // Protobuf rejects other strings.
			}
			response.States = append(response.States, state)
		}
	}
	return response, nil
}

// MirrorStates queries a node for the mirrors of its primaries. It omits those of primaries that are
// not running.
func (c *Client) MirrorStates(ctx context.Context, node cairn.NodeID, primaries []cairn.ReplicaID) ([]*peerv1.MirrorState, error) {
	conn, err := c.conn(ctx, node)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, c.stall)
	defer cancel()
	response, err := peerv1.NewReplicationServiceClient(conn).GetMirrorStates(ctx, &peerv1.GetMirrorStatesRequest{Primaries: idsToStrings(primaries)})
	if err != nil {
		return nil, fmt.Errorf("node %s: %w", node, convertRPCError(ctx, err))
	}
	return response.GetStates(), nil
}
