package server

import (
	"context"
	"errors"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// forwardedRead is the gRPC metadata key that marks a read forwarded to the leader. A node forwards
// reads only while it cannot write its own Raft log, or to learn what only the leader knows. A leader
// of an earlier release rejects such a read.
const forwardedRead = "cairn-forwarded-read"

func isForwardedRead(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, forwardedRead)) > 0
}

// readFromLeader returns the leader's response to a read, which has details that other nodes lack.
// It returns nil if the read is stale, if this node leads, or if the leader does not respond in time.
// The caller then responds without those details.
func readFromLeader[Response any](ctx context.Context, s *Server, method string, req any) *Response {
	if allowsStaleRead(req) || s.cfg.Leadership.IsLeader() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, nodeQueryTimeout)
	defer cancel()
	response, err := s.sendToLeader(ctx, req, &grpc.UnaryServerInfo{FullMethod: method}, forwardedRead, "true")
	if err != nil {
		return nil
	}
	return response.(*Response)
}

// checkRaftLogWritable returns an error if this node cannot write its Raft log. The error wraps
// cairn.ErrUnavailable.
func (s *Server) checkRaftLogWritable() error {
	if state, ok := s.cfg.State.(interface{ LogError() error }); ok {
		return state.LogError()
	}
	return nil
}

// handleLocallyOrForwardRead runs a request on this node. While the node cannot write its Raft log,
// it forwards linearizable reads to the leader, because the client may know no other node.
func (s *Server) handleLocallyOrForwardRead(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if !isLinearizableRead(req) {
		return handler(ctx, req)
	}
	if s.checkRaftLogWritable() == nil {
		response, err := handler(ctx, req)
		if !errors.Is(err, cairn.ErrUnavailable) || s.checkRaftLogWritable() == nil {
			return response, err
		}
	}
	response, err := s.sendToLeader(ctx, req, info, forwardedRead, "true")
	if errors.Is(err, cairn.ErrUnavailable) || errors.Is(err, cairn.ErrDenied) {
		// Forwarding failed, so run the read locally. It fails with this node's Raft log error, and
		// the client tries another node.
		return handler(ctx, req)
	}
	return response, err
}

// isLinearizableRead reports whether a request is a linearizable read.
func isLinearizableRead(req any) bool {
	switch req.(type) {
	case *pb.GetHealthRequest, *pb.WaitTaskRequest:
		return true
	case interface{ GetRead() *pb.Read }:
		return mutationOf(req) == nil && !allowsStaleRead(req)
	}
	return false
}
