package controller

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/csi/internal/plugin"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func exists(snapshot *pb.Snapshot) bool { return snapshot.GetStatus() != string(cairn.StatusDeleting) }

func toTimestamp(text string) *timestamppb.Timestamp {
	at, _ := time.Parse(time.RFC3339, text) // The server always sets the time.
	return timestamppb.New(at)
}

func toSnapshot(snapshot *pb.Snapshot) *csi.Snapshot {
	return &csi.Snapshot{
		SnapshotId: snapshot.GetId(), SourceVolumeId: snapshot.GetShare(), SizeBytes: snapshot.GetSize(), GroupSnapshotId: snapshot.GetGroupSnapshotId(),
		CreationTime: toTimestamp(snapshot.GetCreatedAt()), ReadyToUse: snapshot.GetStatus() == string(cairn.StatusAvailable),
	}
}

func (s *Service) findSnapshot(ctx context.Context, id string) (*pb.Snapshot, error) {
	if err := plugin.Require("snapshot ID", id); err != nil {
		return nil, err
	}
	if plugin.IsID(id) {
		found, err := s.Cluster.API().Snapshots().GetSnapshot(ctx, &pb.GetSnapshotRequest{Snapshot: id})
		if err != nil || exists(found.GetSnapshot()) {
			return found.GetSnapshot(), err
		}
	}
	return nil, fmt.Errorf("snapshot %.60q: %w", id, cairn.ErrNotFound)
}

// listSnapshots lists the snapshots of a volume, or of the project if volume is "".
func (s *Service) listSnapshots(ctx context.Context, volume string, limit int32, token string, isSelected func(*pb.Snapshot) bool) ([]*pb.Snapshot, string, error) {
	return listPage(limit, token, isSelected, func(size int32, token string) ([]*pb.Snapshot, string, error) {
		page, err := s.Cluster.API().Snapshots().ListSnapshots(ctx, &pb.ListSnapshotsRequest{Share: volume, PageSize: size, PageToken: token})
		return page.GetSnapshots(), page.GetNextPageToken(), err
	})
}

// listAllSnapshots includes the snapshots that are being deleted.
func (s *Service) listAllSnapshots(ctx context.Context, volume string) ([]*pb.Snapshot, error) {
	snapshots, _, err := s.listSnapshots(ctx, volume, 0, "", func(*pb.Snapshot) bool { return true })
	return snapshots, err
}

// CreateSnapshot implements csi.ControllerServer. It returns only once the snapshot is taken,
// because the caller may then let its application write again.
func (s *Service) CreateSnapshot(ctx context.Context, req *csi.CreateSnapshotRequest) (*csi.CreateSnapshotResponse, error) {
	if err := cmp.Or(plugin.Require("name", req.GetName()), plugin.Require("source volume ID", req.GetSourceVolumeId()), checkKeys(req.GetParameters())); err != nil {
		return nil, err
	}
	id, err := s.findOrTakeSnapshot(ctx, toName(req.GetName()), req.GetSourceVolumeId())
	if err != nil {
		return nil, err
	}
	response := &csi.CreateSnapshotResponse{}
	return response, poll(ctx, func() (bool, error) {
		snapshot, err := s.findSnapshot(ctx, id)
		response.Snapshot = toSnapshot(snapshot)
		plugin.Step(ctx, "waiting for snapshot %s%s", snapshot.GetName(), describeFault(snapshot.GetFault()))
		return response.GetSnapshot().GetReadyToUse(), err
	})
}

func (s *Service) findOrTakeSnapshot(ctx context.Context, name, volume string) (id string, err error) {
	// Cairn's names are unique for each volume, and those of CSI for the whole driver.
	named, _, err := s.listSnapshots(ctx, "", 0, "", func(snapshot *pb.Snapshot) bool { return snapshot.GetName() == name && exists(snapshot) })
	if err != nil {
		return "", err
	}
	if at := slices.IndexFunc(named, func(snapshot *pb.Snapshot) bool { return snapshot.GetShare() == volume }); at >= 0 {
		return named[at].GetId(), nil
	}
	if len(named) > 0 {
		return "", fmt.Errorf("snapshot %s: %w for another volume", name, cairn.ErrExists)
	}
	share, err := s.Cluster.Volume(ctx, volume)
	if err != nil {
		return "", err
	}
	request := &pb.CreateSnapshotRequest{Share: volume, Name: name}
	if isUnused(share.GetMetadata()) {
		request.Metadata = map[string]string{plugin.StateKey: plugin.StateNew}
	}
	created, err := s.Cluster.API().Snapshots().CreateSnapshot(ctx, request)
	if err != nil {
		return "", err
	}
	return created.GetSnapshot().GetId(), s.waitFor(ctx, created.GetTask())
}

// DeleteSnapshot implements csi.ControllerServer.
func (s *Service) DeleteSnapshot(ctx context.Context, req *csi.DeleteSnapshotRequest) (*csi.DeleteSnapshotResponse, error) {
	snapshot, err := s.findSnapshot(ctx, req.GetSnapshotId())
	if err != nil {
		return &csi.DeleteSnapshotResponse{}, ignoreNotFound(err)
	}
	// The cluster completes the deletion by itself, also on a node that is down now.
	if _, err := s.Cluster.API().Snapshots().DeleteSnapshot(ctx, &pb.DeleteSnapshotRequest{Snapshot: snapshot.GetId()}); ignoreNotFound(err) != nil {
		return nil, err
	}
	return &csi.DeleteSnapshotResponse{}, s.deleteIfRetained(ctx, snapshot.GetShare())
}

// GetSnapshot implements csi.ControllerServer.
func (s *Service) GetSnapshot(ctx context.Context, req *csi.GetSnapshotRequest) (*csi.GetSnapshotResponse, error) {
	snapshot, err := s.findSnapshot(ctx, req.GetSnapshotId())
	return &csi.GetSnapshotResponse{Snapshot: toSnapshot(snapshot)}, err
}

// ListSnapshots implements csi.ControllerServer. An unknown snapshot or volume gives an empty list.
func (s *Service) ListSnapshots(ctx context.Context, req *csi.ListSnapshotsRequest) (*csi.ListSnapshotsResponse, error) {
	response := &csi.ListSnapshotsResponse{}
	var snapshots []*pb.Snapshot
	var err error
	switch volume := req.GetSourceVolumeId(); {
	case req.GetSnapshotId() != "":
		var snapshot *pb.Snapshot
		if snapshot, err = s.findSnapshot(ctx, req.GetSnapshotId()); err == nil && (volume == "" || volume == snapshot.GetShare()) {
			snapshots = append(snapshots, snapshot)
		}
	case volume == "" || plugin.IsID(volume):
		snapshots, response.NextToken, err = s.listSnapshots(ctx, volume, req.GetMaxEntries(), req.GetStartingToken(), exists)
	}
	for _, snapshot := range snapshots {
		response.Entries = append(response.Entries, &csi.ListSnapshotsResponse_Entry{Snapshot: toSnapshot(snapshot)})
	}
	return response, ignoreNotFound(err)
}
