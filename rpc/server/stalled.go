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

// handleHere runs a request on this node. A read that fails because the node cannot write its log
// goes to the leader, since the client may know no other node.
func (s *Server) handleHere(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	answer, err := handler(ctx, req)
	_, isRead := req.(interface{ GetRead() *pb.Read })
	if !isRead || !errors.Is(err, cairn.ErrUnavailable) || readsStale(req) || s.logError() == nil {
		return answer, err
	}
	answer, failed := s.sendToLeader(ctx, req, info, forwardedRead, "true")
	if errors.Is(failed, cairn.ErrUnavailable) || errors.Is(failed, cairn.ErrDenied) {
		return nil, err // the client tries another node
	}
	return answer, failed
}
