package server

import (
	"context"
	"maps"
	"slices"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// ListZones returns the zones of the nodes that have a pool. Members may call it, because they
// choose zones for their shares, so it names no node.
func (s *clusterService) ListZones(ctx context.Context, req *pb.ListZonesRequest) (*pb.ListZonesResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	raft, available := s.cfg.Membership.Status(), map[string]bool{}
	for pool := range v.Pools() {
		if n := v.Node(pool.Node); n != nil {
			available[n.Zone] = available[n.Zone] || raft.nodeState(n) == cairn.NodeUp
		}
	}
	response := &pb.ListZonesResponse{}
	for _, name := range slices.Sorted(maps.Keys(available)) {
		response.Zones = append(response.Zones, &pb.Zone{Name: name, Available: available[name]})
	}
	return response, nil
}
