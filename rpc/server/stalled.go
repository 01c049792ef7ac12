package server

import (
	"context"
	"errors"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// forwardedRead marks a read that a node forwards because it cannot write its log. A leader of an
// earlier release rejects it.
const forwardedRead = "cairn-forwarded-read"

func isForwardedRead(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, forwardedRead)) > 0
}

// logError returns why this node's state stands still, or nil. It wraps cairn.ErrUnavailable.
func (s *Server) logError() error {
	if state, ok := s.cfg.State.(interface{ LogError() error }); ok {
		return state.LogError()
	}
	return nil
}

// handleHere runs a request on this node. While the node cannot write its log, reads go to the leader,
// since the client may know no other node.
func (s *Server) handleHere(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if !needsCurrentState(req) {
		return handler(ctx, req)
	}
	if s.logError() == nil {
		answer, err := handler(ctx, req)
		if !errors.Is(err, cairn.ErrUnavailable) || s.logError() == nil {
			return answer, err
		}
	}
	answer, err := s.sendToLeader(ctx, req, info, forwardedRead, "true")
	if errors.Is(err, cairn.ErrUnavailable) || errors.Is(err, cairn.ErrDenied) {
		return handler(ctx, req) // which reports the full disk, so that the client tries another node
	}
	return answer, err
}

// needsCurrentState reports whether a request is a linearizable read.
func needsCurrentState(req any) bool {
	switch req.(type) {
	case *pb.GetHealthRequest, *pb.WaitTaskRequest:
		return true
	case interface{ GetRead() *pb.Read }:
		return mutationOf(req) == nil && !readsStale(req)
	}
	return false
}
