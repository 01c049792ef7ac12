package controller

import (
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

// DeleteVolume implements csi.ControllerServer. Snapshots cannot exist without their volume, so a
// volume that has some is renamed, and deleted with the last of them.
func (s *Service) DeleteVolume(ctx context.Context, req *csi.DeleteVolumeRequest) (*csi.DeleteVolumeResponse, error) {
	share, err := s.Cluster.Volume(ctx, req.GetVolumeId())
	if err != nil {
		return &csi.DeleteVolumeResponse{}, ignoreNotFound(err)
	}
	nodes, err := s.publishedNodes(ctx, share, nil) // A node with an old address counts too.
	switch {
	case err != nil:
		return nil, err
	case len(nodes) > 0:
		return nil, fmt.Errorf("volume %s: is %w on %s", share.GetName(), cairn.ErrInUse, nodes[0])
	case share.GetProtected():
		return nil, fmt.Errorf("volume %s: is protected from deletion in Cairn: %w", share.GetName(), cairn.ErrPrecondition)
	}
	isNeeded, err := s.deleteUnlessNeeded(ctx, share.GetId())
	if isNeeded {
		_, err = s.Cluster.API().Shares().UpdateShare(ctx, &pb.UpdateShareRequest{Share: share.GetId(), Name: new(plugin.RetainedName(share.GetId()))})
	}
	return &csi.DeleteVolumeResponse{}, err
}

// deleteUnlessNeeded moves a volume to the recycle bin, unless it has a snapshot that a user took.
// Scheduled snapshots have no creator, and go with the volume.
func (s *Service) deleteUnlessNeeded(ctx context.Context, id string) (isNeeded bool, err error) {
	snapshots, err := s.listAllSnapshots(ctx, id)
	if err != nil {
		return false, ignoreNotFound(err)
	}
	if slices.ContainsFunc(snapshots, func(snapshot *pb.Snapshot) bool {
		return exists(snapshot) && (snapshot.GetCreator() != "" || snapshot.GetGroupSnapshotId() != "")
	}) {
		return true, nil
	}
	deleted, err := s.Cluster.API().Shares().DeleteShare(ctx, &pb.DeleteShareRequest{Share: id, Snapshots: len(snapshots) > 0})
	if err != nil {
		return false, ignoreNotFound(err)
	}
	return false, s.waitFor(ctx, deleted.GetTask())
}

// deleteIfRetained deletes a volume that existed only for snapshots, once they are gone.
func (s *Service) deleteIfRetained(ctx context.Context, id string) error {
	found, err := s.Cluster.API().Shares().GetShare(ctx, &pb.GetShareRequest{Share: id})
	if err == nil && plugin.IsRetained(found.GetShare()) {
		_, err = s.deleteUnlessNeeded(ctx, id)
	}
	return ignoreNotFound(err)
}

// Collect removes what interrupted calls have left behind: retained volumes without snapshots, and
// the groups of group snapshots. Several controllers can run it concurrently.
func (s *Service) Collect(ctx context.Context) error {
	var failures []error
	for request := (&pb.ListGroupsRequest{}); ; {
		page, err := s.Cluster.API().Groups().ListGroups(ctx, request)
		if err != nil {
			return err
		}
		for _, group := range page.GetGroups() {
			if createdAt, err := time.Parse(time.RFC3339, group.GetCreatedAt()); err == nil && time.Since(createdAt) > abandonedAfter {
				failures = append(failures, s.releaseGroup(ctx, group))
			}
		}
		if request.PageToken = page.GetNextPageToken(); request.PageToken == "" {
			break
		}
	}
	for request := (&pb.ListSharesRequest{}); ; {
		page, err := s.Cluster.API().Shares().ListShares(ctx, request)
		if err != nil {
			return err
		}
		for _, share := range page.GetShares() {
			if plugin.IsRetained(share) {
				_, err := s.deleteUnlessNeeded(ctx, share.GetId())
				failures = append(failures, err)
			}
		}
		if request.PageToken = page.GetNextPageToken(); request.PageToken == "" {
			return errors.Join(failures...)
		}
	}
}
