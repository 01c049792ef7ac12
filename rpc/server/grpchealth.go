package server

import (
	"context"
	"fmt"
	"time"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/cairn-storage/cairn"
)

// healthService implements grpc.health.v1. It reports SERVING while the node knows a leader, can
// write its Raft log, and its state has not diverged.
type healthService struct {
	healthpb.UnimplementedHealthServer
	*Server
}

func (s *healthService) servingStatus() healthpb.HealthCheckResponse_ServingStatus {
	leader, _ := s.cfg.Leadership.Leader()
	if _, diverged := s.cfg.State.Machine().Divergence(); diverged || leader == "" || s.checkRaftLogWritable() != nil {
		return healthpb.HealthCheckResponse_NOT_SERVING
	}
	return healthpb.HealthCheckResponse_SERVING
}

// Check returns the health of the whole node. Individual services cannot fail separately.
func (s *healthService) Check(_ context.Context, req *healthpb.HealthCheckRequest) (*healthpb.HealthCheckResponse, error) {
	if req.GetService() != "" {
		return nil, fmt.Errorf("health of %s: ask for the whole node with an empty name: %w", quoteTruncated(req.GetService()), cairn.ErrNotFound)
	}
	return &healthpb.HealthCheckResponse{Status: s.servingStatus()}, nil
}

// List returns the same status as Check, under the empty service name.
func (s *healthService) List(context.Context, *healthpb.HealthListRequest) (*healthpb.HealthListResponse, error) {
	return &healthpb.HealthListResponse{Statuses: map[string]*healthpb.HealthCheckResponse{"": {Status: s.servingStatus()}}}, nil
}

// Watch sends the current status and then every change. It polls the status once a second.
func (s *healthService) Watch(req *healthpb.HealthCheckRequest, stream healthpb.Health_WatchServer) error {
	if req.GetService() != "" {
		return stream.Send(&healthpb.HealthCheckResponse{Status: healthpb.HealthCheckResponse_SERVICE_UNKNOWN})
	}
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for last := healthpb.HealthCheckResponse_UNKNOWN; ; {
		if now := s.servingStatus(); now != last {
			if err := stream.Send(&healthpb.HealthCheckResponse{Status: now}); err != nil {
				return err
			}
			last = now
		}
		select {
		case <-stream.Context().Done():
			return stream.Context().Err()
		case <-tick.C:
		}
	}
}
