package server

import (
	"context"

	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"

	"github.com/cairn-storage/cairn/rpc/internal/nodelist"
)

// attachNodeList is the interceptor that reports the nodes' addresses to a client that requests
// them. A node without a leader reports none, because its list may be outdated.
func (s *Server) attachNodeList(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	response, err := handler(ctx, req)
	if len(metadata.ValueFromIncomingContext(ctx, nodelist.RequestKey)) == 0 ||
		(&healthService{Server: s}).servingStatus() != healthpb.HealthCheckResponse_SERVING {
		return response, err
	}
	var addresses []string
	for node := range s.cfg.State.View().StorageNodes() {
		if node.Address != "" && len(addresses) < nodelist.MaxNodes {
			addresses = append(addresses, node.Address)
		}
	}
	// This fails only if the client is gone.
	_ = grpc.SetTrailer(ctx, metadata.MD{nodelist.ResponseKey: addresses})
	return response, err
}
