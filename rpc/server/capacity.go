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
	return s.capacity(v, callerOf(ctx), req)
}

// addCapacities sets the capacity of each type. One that the cluster cannot serve gets a reason.
func (s *Server) addCapacities(v *fsm.View, who *caller, types []*pb.ShareType) {
	for _, t := range types {
		var err error
		if t.Capacity, err = s.capacity(v, who, &pb.GetCapacityRequest{Type: t.GetName()}); err != nil {
			t.Capacity = &pb.GetCapacityResponse{Reason: cairn.TrimSentinels(err.Error())}
		}
	}
}

func (s *Server) capacity(v *fsm.View, who *caller, req *pb.GetCapacityRequest) (*pb.GetCapacityResponse, error) {
	requested, protocol, err := who.findTypeAndProtocol(v, req.GetType(), req.GetProtocol())
	if err != nil {
		return nil, err
	}
	shareType, candidates := placement.TypeForPlacement(v, requested, protocol), s.placementCandidates(v)
	replicas := cmp.Or(int(req.GetReplicas()), placement.DefaultReplicas(v, shareType, protocol))
	want := placement.Request{Fit: fsm.Fit{Protocol: protocol, Type: shareType, Replicated: replicas > 1}, Zone: req.GetZone()}
	available, bound, err := placement.CapacityDuringOutages(v, want, replicas, candidates)
	if err != nil {
		return nil, err
	}
	response := &pb.GetCapacityResponse{Protocol: string(protocol), Replicas: int32(replicas), Protection: describeProtection(shareType, replicas)}

	// The bound ignores some rules, such as that asynchronous replicas need the same driver. So the
	// planner of CreateShare has the last word.
	planner, placed := placement.Planner{Free: s.cfg.PoolFree}, 0
	response.Largest, err = findLargestSize(min(bound, cairn.MaxSize), func(size int64) error {
		c := &creation{caller: who, Creation: placement.Creation{
			Share:    cairn.Share{Name: "(new)", Type: requested.Name, Size: size}, // No share can have this name.
			Protocol: string(protocol), Replicas: int(req.GetReplicas()), Zone: req.GetZone(), AnyType: true,
		}}
		cmd, err := planner.Create(v, &c.Creation, c)
		if err == nil {
			create, _ := unwrapCreateCommand(cmd)
			placed = len(create.Replicas)
		}
		return err
	})
	if err != nil {
		response.Reason = "no pool fits; an operator can see why"
		if checkUserMayCall(who.user, pb.ClusterService_ExplainPlacement_FullMethodName) == nil { // The error names pools.
			response.Reason = cairn.TrimSentinels(err.Error())
		}
		return response, nil
	}
	if response.Available = max(available, response.GetLargest()); placed < replicas {
		response.Protection += fmt.Sprintf("; it may start with %d, because a node or pool is out of service or full", placed)
	}
	return response, nil
}

// findLargestSize returns the largest size up to bound that try accepts, or why it accepts none.
func findLargestSize(bound int64, try func(size int64) error) (int64, error) {
	if bound > 0 && try(bound) == nil {
		return bound, nil
	}
	// Every layout accepts this size, so its rejection has another reason than a minimum.
	fits := int64(cairn.MinVolumeShareSize)
	if err := try(fits); err != nil {
		return 0, err
	}
	for bound-fits > 1 {
		if middle := fits + (bound-fits)/2; try(middle) == nil {
			fits = middle
		} else {
			bound = middle
		}
	}
	return fits, nil
}

// describeProtection describes only what happens to the data. Whether clients can continue also
// depends on the quorum and on service addresses, which the notes of a creation report.
func describeProtection(t *cairn.ShareType, replicas int) string {
	switch {
	case replicas == 1:
		return "1 replica: the data is lost with its disk, and unavailable while its node is down"
	case t.Replication == cairn.ReplicationSync:
		return fmt.Sprintf("%d synchronous replicas: the failure of a disk or node loses no data", replicas)
	}
	return fmt.Sprintf("%d asynchronous replicas: the failure of a disk or node loses only the last writes", replicas)
}
