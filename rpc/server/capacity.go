package server

import (
	"cmp"
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// GetCapacity returns the space that the pools have left for new shares of a type.
func (s *quotaService) GetCapacity(ctx context.Context, req *pb.GetCapacityRequest) (*pb.GetCapacityResponse, error) {
	if req.GetReplicas() < 0 || req.GetReplicas() > fsm.MaxReplicas {
		return nil, fmt.Errorf("replicas %d: want 1 to %d: %w", req.GetReplicas(), fsm.MaxReplicas, cairn.ErrInvalid)
	}
	v, err := s.viewForRead(ctx, nil)
	if err != nil {
		return nil, err
	}
	shareType, protocol, err := callerOf(ctx).findTypeAndProtocol(v, req.GetType(), req.GetProtocol())
	if err != nil {
		return nil, err
	}
	shareType = placement.TypeForPlacement(v, shareType, protocol)
	replicas := cmp.Or(int(req.GetReplicas()), placement.DefaultReplicas(v, shareType, protocol))
	want := placement.Request{Fit: fsm.Fit{Protocol: protocol, Type: shareType, Replicated: replicas > 1}, Zone: req.GetZone()}
	available, largest, err := placement.CapacityDuringOutages(v, want, replicas, s.placementCandidates(v))
	if err != nil {
		return nil, err
	}
	return &pb.GetCapacityResponse{Available: available, Largest: largest}, nil
}
