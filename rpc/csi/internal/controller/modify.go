package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/csi/internal/plugin"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// ControllerExpandVolume implements csi.ControllerServer.
func (s *Service) ControllerExpandVolume(ctx context.Context, req *csi.ControllerExpandVolumeRequest) (*csi.ControllerExpandVolumeResponse, error) {
	if req.GetCapacityRange() == nil {
		return nil, fmt.Errorf("capacity range: is missing: %w", cairn.ErrInvalid)
	}
	size, err := chooseSize(req.GetCapacityRange(), 1)
	if err != nil {
		return nil, err
	}
	share, err := s.awaitVolume(ctx, req.GetVolumeId(), "an earlier extension", func(share *pb.Share) bool { return !isRunning(share.GetTask(), cairn.TaskExtend) })
	if err != nil {
		return nil, err
	}
	if share.GetSize() < size {
		resized, err := s.Cluster.API().Shares().ResizeShare(ctx, &pb.ResizeShareRequest{Share: share.GetId(), Size: size})
		if err != nil {
			return nil, err
		}
		if err := s.waitFor(ctx, resized.GetTask()); err != nil {
			return nil, err
		}
	}
	// A raw block device needs the node too, because the device must adopt the new size.
	return &csi.ControllerExpandVolumeResponse{CapacityBytes: max(size, share.GetSize()), NodeExpansionRequired: plugin.IsVolume(share)}, nil
}

func isRunning(task *pb.Task, kind cairn.TaskKind) bool {
	return task.GetKind() == string(kind) && task.GetState() == string(cairn.TaskRunning)
}

// ControllerModifyVolume implements csi.ControllerServer. New replicas catch up after it returns.
func (s *Service) ControllerModifyVolume(ctx context.Context, req *csi.ControllerModifyVolumeRequest) (*csi.ControllerModifyVolumeResponse, error) {
	wanted, err := parseAttributes(req.GetMutableParameters())
	if err := cmp.Or(plugin.Require("volume ID", req.GetVolumeId()), err); err != nil {
		return nil, err
	}
	if len(req.GetMutableParameters()) == 0 {
		return nil, fmt.Errorf("mutable parameters: are missing; set type or replicas: %w", cairn.ErrInvalid)
	}
	share, err := s.Cluster.Volume(ctx, req.GetVolumeId())
	if err == nil && wanted.typeName != "" && wanted.typeName != share.GetType() && wanted.typeName != share.GetTypeId() {
		share, err = s.retype(ctx, share, wanted)
	}
	if err == nil && wanted.replicas != 0 {
		err = s.setReplicas(ctx, share, int(wanted.replicas))
	}
	return &csi.ControllerModifyVolumeResponse{}, err
}

func (s *Service) retype(ctx context.Context, share *pb.Share, wanted attributes) (*pb.Share, error) {
	specs, err := s.typeSpecs(ctx, wanted.typeName)
	if err != nil {
		return nil, err
	}
	request := &pb.RetypeShareRequest{Share: share.GetId(), Type: wanted.typeName}
	if isSynchronous(specs) {
		request.Replicas = wanted.replicas
	}
	retyped, err := s.Cluster.API().Shares().RetypeShare(ctx, request)
	if err != nil {
		return nil, err
	}
	if err := s.waitFor(ctx, retyped.GetTask()); err != nil {
		return nil, err
	}
	return s.Cluster.Volume(ctx, share.GetId())
}

// setReplicas adds or removes standbys. It does not count the asynchronous standbys of a
// synchronous volume, which an operator adds.
func (s *Service) setReplicas(ctx context.Context, share *pb.Share, count int) error {
	if isRunning(share.GetMove(), cairn.TaskMove) {
		return fmt.Errorf("volume %s: is being moved, and has an extra replica until then: %w", share.GetName(), cairn.ErrBusy)
	}
	replicas := slices.DeleteFunc(slices.Clone(share.GetReplicas()), func(r *pb.Replica) bool {
		return r.GetAsync() || r.GetStatus() == string(cairn.StatusDeleting)
	})
	// The cluster adds the replicas that a degraded volume lacks, so only their number changes.
	retained := slices.DeleteFunc(slices.Clone(share.GetReplicas()), func(r *pb.Replica) bool { return r.GetStatus() == string(cairn.StatusDeleting) })
	if len(retained) < int(share.GetDesiredReplicas()) {
		desired := int32(len(retained) + max(count-len(replicas), 0))
		if _, err := s.Cluster.API().Shares().UpdateShare(ctx, &pb.UpdateShareRequest{Share: share.GetId(), DesiredReplicas: &desired}); err != nil || count >= len(replicas) {
			return err
		}
	}
	var added []*pb.Replica
	for range count - len(replicas) {
		response, err := s.Cluster.API().Replicas().AddReplica(ctx, &pb.AddReplicaRequest{Share: share.GetId()})
		if err != nil { // A request that is rejected must change nothing.
			return errors.Join(fmt.Errorf("replica %d of %d: %w", len(replicas)+len(added)+1, count, err), s.removeReplicas(ctx, share, added))
		}
		added = append(added, response.GetReplica())
	}
	// The replicas that are out of sync are removed first.
	rank := map[string]int{string(cairn.ReplicaActive): -2, string(cairn.ReplicaInSync): -1}
	slices.SortStableFunc(replicas, func(a, b *pb.Replica) int { return rank[a.GetState()] - rank[b.GetState()] })
	surplus := replicas[min(count, len(replicas)):]
	if err := s.removeReplicas(ctx, share, surplus); err != nil || len(surplus) == 0 || share.GetDesiredReplicas() == 0 {
		return err
	}
	// The class has chosen this number, so health must not report the removal.
	_, err := s.Cluster.API().Shares().UpdateShare(ctx, &pb.UpdateShareRequest{Share: share.GetId(), DesiredReplicas: new(int32(len(retained) - len(surplus)))})
	return err
}

func (s *Service) removeReplicas(ctx context.Context, share *pb.Share, replicas []*pb.Replica) error {
	for _, surplus := range slices.Backward(replicas) {
		removed, err := s.Cluster.API().Replicas().RemoveReplica(ctx, &pb.RemoveReplicaRequest{Share: share.GetId(), Replica: surplus.GetId()})
		if err == nil && removed.GetTask().GetStep() == cairn.StepVerifying { // The removal can still fail.
			err = s.waitFor(ctx, removed.GetTask())
		}
		if err != nil {
			return err
		}
	}
	return nil
}
