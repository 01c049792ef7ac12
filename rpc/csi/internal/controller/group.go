package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/csi/internal/plugin"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// A volume can be in one group only, but CSI takes snapshots of any set of volumes. So each group
// snapshot has its own group, which has members only while the snapshot is taken.
const (
	groupPurpose   = "group snapshot"
	abandonedAfter = 10 * time.Minute // after which Collect releases a group's members
)

// GroupControllerGetCapabilities implements csi.GroupControllerServer.
func (*Service) GroupControllerGetCapabilities(context.Context, *csi.GroupControllerGetCapabilitiesRequest) (*csi.GroupControllerGetCapabilitiesResponse, error) {
	return &csi.GroupControllerGetCapabilitiesResponse{Capabilities: []*csi.GroupControllerServiceCapability{{
		Type: &csi.GroupControllerServiceCapability_Rpc{Rpc: &csi.GroupControllerServiceCapability_RPC{
			Type: csi.GroupControllerServiceCapability_RPC_CREATE_DELETE_GET_VOLUME_GROUP_SNAPSHOT,
		}},
	}}}, nil
}

// CreateVolumeGroupSnapshot implements csi.GroupControllerServer.
func (s *Service) CreateVolumeGroupSnapshot(ctx context.Context, req *csi.CreateVolumeGroupSnapshotRequest) (*csi.CreateVolumeGroupSnapshotResponse, error) {
	if err := cmp.Or(plugin.Require("name", req.GetName()), checkKeys(req.GetParameters())); err != nil {
		return nil, err
	}
	name, volumes := toName(req.GetName()), slices.Compact(slices.Sorted(slices.Values(req.GetSourceVolumeIds())))
	if len(volumes) == 0 {
		return nil, fmt.Errorf("source volume IDs: are missing: %w", cairn.ErrInvalid)
	}
	snapshot, err := s.awaitGroupSnapshot(ctx, name)
	if errors.Is(err, cairn.ErrNotFound) {
		snapshot, err = s.takeGroupSnapshot(ctx, name, volumes)
	}
	if err := cmp.Or(err, s.releaseGroupNamed(ctx, name)); err != nil {
		return nil, err
	}
	var sources []string
	for _, member := range snapshot.GetMembers() {
		sources = append(sources, member.GetShare())
	}
	if slices.Sort(sources); !slices.Equal(sources, volumes) {
		return nil, fmt.Errorf("group snapshot %s: %w with other volumes", name, cairn.ErrExists)
	}
	return &csi.CreateVolumeGroupSnapshotResponse{GroupSnapshot: toGroupSnapshot(snapshot)}, nil
}

// awaitGroupSnapshot returns a snapshot once it is taken. One that has failed counts as not found.
func (s *Service) awaitGroupSnapshot(ctx context.Context, name string) (snapshot *pb.GroupSnapshot, err error) {
	err = poll(ctx, func() (bool, error) {
		found, err := s.Cluster.API().Groups().GetGroupSnapshot(ctx, &pb.GetGroupSnapshotRequest{Group: name, Snapshot: name})
		if snapshot = found.GetSnapshot(); snapshot.GetStatus() == string(cairn.GroupSnapshotError) {
			return false, fmt.Errorf("group snapshot %s: %s: %w", name, snapshot.GetFault().GetMessage(), cairn.ErrNotFound)
		}
		plugin.Step(ctx, "waiting for group snapshot %s%s", name, describeFault(snapshot.GetFault()))
		return snapshot.GetStatus() == string(cairn.StatusAvailable), err
	})
	return snapshot, err
}

func (s *Service) takeGroupSnapshot(ctx context.Context, name string, volumes []string) (*pb.GroupSnapshot, error) {
	for _, id := range volumes {
		if _, err := s.Cluster.Volume(ctx, id); err != nil {
			return nil, err
		}
	}
	if err := s.releaseGroupNamed(ctx, name); err != nil { // An interrupted call may have left the group.
		return nil, err
	}
	groups := s.Cluster.API().Groups()
	if _, err := groups.CreateGroup(ctx, &pb.CreateGroupRequest{Name: name, Members: volumes, Metadata: map[string]string{purposeKey: groupPurpose}}); err != nil {
		return nil, err
	}
	created, err := groups.CreateGroupSnapshot(ctx, &pb.CreateGroupSnapshotRequest{Group: name, Name: name})
	if err != nil {
		return nil, err
	}
	if err := s.waitFor(ctx, created.GetTask()); err != nil {
		return nil, err
	}
	return s.awaitGroupSnapshot(ctx, name)
}

func (s *Service) releaseGroupNamed(ctx context.Context, nameOrID string) error {
	found, err := s.Cluster.API().Groups().GetGroup(ctx, &pb.GetGroupRequest{Group: nameOrID})
	if err != nil {
		return ignoreNotFound(err)
	}
	return s.releaseGroup(ctx, found.GetGroup())
}

// releaseGroup removes the members of a group that this driver has created, and deletes the group
// unless it has a snapshot. It leaves other groups alone.
func (s *Service) releaseGroup(ctx context.Context, group *pb.Group) error {
	if group.GetMetadata()[purposeKey] != groupPurpose {
		return nil
	}
	update := &pb.UpdateGroupRequest{Group: group.GetId()}
	for _, member := range group.GetMembers() {
		update.Remove = append(update.Remove, member.GetShare())
	}
	if len(update.GetRemove()) > 0 {
		if _, err := s.Cluster.API().Groups().UpdateGroup(ctx, update); err != nil {
			return ignoreNotFound(err)
		}
	}
	snapshots, err := s.Cluster.API().Groups().ListGroupSnapshots(ctx, &pb.ListGroupSnapshotsRequest{Group: group.GetId()})
	if err == nil && !slices.ContainsFunc(snapshots.GetSnapshots(), func(s *pb.GroupSnapshot) bool { return s.GetStatus() != string(cairn.GroupSnapshotError) }) {
		_, err = s.Cluster.API().Groups().DeleteGroup(ctx, &pb.DeleteGroupRequest{Group: group.GetId()})
	}
	return ignoreNotFound(err)
}

func toGroupSnapshot(snapshot *pb.GroupSnapshot) *csi.VolumeGroupSnapshot {
	group := &csi.VolumeGroupSnapshot{
		GroupSnapshotId: snapshot.GetId(), CreationTime: toTimestamp(snapshot.GetCreatedAt()), ReadyToUse: snapshot.GetStatus() == string(cairn.StatusAvailable),
	}
	for _, member := range snapshot.GetMembers() {
		group.Snapshots = append(group.Snapshots, toSnapshot(&pb.Snapshot{
			Id: member.GetSnapshot(), Share: member.GetShare(), Size: member.GetSize(), Status: member.GetStatus(),
			GroupSnapshotId: snapshot.GetId(), CreatedAt: snapshot.GetCreatedAt(),
		}))
	}
	return group
}

// findGroupSnapshot returns a group snapshot, and checks that it has the members that the caller lists.
func (s *Service) findGroupSnapshot(ctx context.Context, id string, members []string) (*pb.GroupSnapshot, error) {
	if err := plugin.Require("group snapshot ID", id); err != nil {
		return nil, err
	}
	if !plugin.IsID(id) {
		return nil, fmt.Errorf("group snapshot %.60q: %w", id, cairn.ErrNotFound)
	}
	found, err := s.Cluster.API().Groups().GetGroupSnapshot(ctx, &pb.GetGroupSnapshotRequest{Snapshot: id})
	if err != nil {
		return nil, err
	}
	for _, member := range members {
		if !slices.ContainsFunc(found.GetSnapshot().GetMembers(), func(m *pb.GroupSnapshotMember) bool { return m.GetSnapshot() == member }) {
			return nil, fmt.Errorf("group snapshot %s: does not contain snapshot %.60q: %w", id, member, cairn.ErrInvalid)
		}
	}
	return found.GetSnapshot(), nil
}

// GetVolumeGroupSnapshot implements csi.GroupControllerServer.
func (s *Service) GetVolumeGroupSnapshot(ctx context.Context, req *csi.GetVolumeGroupSnapshotRequest) (*csi.GetVolumeGroupSnapshotResponse, error) {
	snapshot, err := s.findGroupSnapshot(ctx, req.GetGroupSnapshotId(), req.GetSnapshotIds())
	return &csi.GetVolumeGroupSnapshotResponse{GroupSnapshot: toGroupSnapshot(snapshot)}, err
}

// DeleteVolumeGroupSnapshot implements csi.GroupControllerServer.
func (s *Service) DeleteVolumeGroupSnapshot(ctx context.Context, req *csi.DeleteVolumeGroupSnapshotRequest) (*csi.DeleteVolumeGroupSnapshotResponse, error) {
	snapshot, err := s.findGroupSnapshot(ctx, req.GetGroupSnapshotId(), req.GetSnapshotIds())
	if err != nil {
		return &csi.DeleteVolumeGroupSnapshotResponse{}, ignoreNotFound(err)
	}
	if _, err := s.Cluster.API().Groups().DeleteGroupSnapshot(ctx, &pb.DeleteGroupSnapshotRequest{Snapshot: snapshot.GetId()}); ignoreNotFound(err) != nil {
		return nil, err
	}
	err = s.releaseGroupNamed(ctx, snapshot.GetGroup())
	for _, member := range snapshot.GetMembers() {
		if member.GetShare() != "" {
			err = cmp.Or(err, s.deleteIfRetained(ctx, member.GetShare()))
		}
	}
	return &csi.DeleteVolumeGroupSnapshotResponse{}, err
}
