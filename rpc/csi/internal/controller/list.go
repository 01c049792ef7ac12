package controller

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/csi/internal/plugin"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// tokenPrefix marks this driver's page tokens, because CSI requires an error for any other token.
const tokenPrefix = "cairn:"

// listPage returns up to limit selected rows that follow a token, or all of them if limit is 0.
func listPage[T any](limit int32, token string, isSelected func(T) bool, fetch func(size int32, token string) ([]T, string, error)) (rows []T, next string, err error) {
	next, ok := strings.CutPrefix(token, tokenPrefix)
	switch {
	case limit < 0:
		return nil, "", fmt.Errorf("max entries: must not be negative: %w", cairn.ErrInvalid)
	case !ok && token != "":
		return nil, "", status.Error(codes.Aborted, "starting token: was not issued by this driver")
	}
	for {
		var page []T
		if page, next, err = fetch(max(0, limit-int32(len(rows))), next); err != nil {
			return nil, "", err
		}
		rows = append(rows, slices.DeleteFunc(page, func(row T) bool { return !isSelected(row) })...)
		switch {
		case next == "":
			return rows, "", nil
		case limit > 0 && len(rows) == int(limit):
			return rows, tokenPrefix + next, nil
		}
	}
}

// listShares lists the shares and volumes of the project that pods can use.
func (s *Service) listShares(ctx context.Context, limit int32, token string) ([]*pb.Share, string, error) {
	isUsable := func(share *pb.Share) bool {
		return !plugin.IsDeleted(share) && plugin.Access{}.Check(cairn.Protocol(share.GetProtocol())) == nil
	}
	return listPage(limit, token, isUsable, func(size int32, token string) ([]*pb.Share, string, error) {
		page, err := s.Cluster.API().Shares().ListShares(ctx, &pb.ListSharesRequest{PageSize: size, PageToken: token})
		return page.GetShares(), page.GetNextPageToken(), err
	})
}

func toVolume(share *pb.Share) *csi.Volume {
	return &csi.Volume{VolumeId: share.GetId(), CapacityBytes: share.GetSize()}
}

// ListVolumes implements csi.ControllerServer.
func (s *Service) ListVolumes(ctx context.Context, req *csi.ListVolumesRequest) (*csi.ListVolumesResponse, error) {
	registered, err := s.Cluster.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	shares, next, err := s.listShares(ctx, req.GetMaxEntries(), req.GetStartingToken())
	response := &csi.ListVolumesResponse{NextToken: next}
	for _, share := range shares {
		nodes, err := s.publishedNodes(ctx, share, registered)
		if ignoreNotFound(err) != nil {
			return nil, err
		}
		response.Entries = append(response.Entries, &csi.ListVolumesResponse_Entry{
			Volume: toVolume(share), Status: &csi.ListVolumesResponse_VolumeStatus{PublishedNodeIds: nodes},
		})
	}
	return response, err
}

// ControllerGetVolume implements csi.ControllerServer.
func (s *Service) ControllerGetVolume(ctx context.Context, req *csi.ControllerGetVolumeRequest) (*csi.ControllerGetVolumeResponse, error) {
	share, err := s.Cluster.Volume(ctx, req.GetVolumeId())
	if err != nil {
		return nil, err
	}
	registered, err := s.Cluster.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	nodes, err := s.publishedNodes(ctx, share, registered)
	return &csi.ControllerGetVolumeResponse{Volume: toVolume(share), Status: &csi.ControllerGetVolumeResponse_VolumeStatus{PublishedNodeIds: nodes}}, err
}

// toHealth converts Cairn's conditions. CSI allows one entry for each status and reason.
func toHealth(share *pb.Share) *csi.VolumeHealth {
	health := &csi.VolumeHealth{VolumeId: share.GetId()}
	for _, condition := range share.GetConditions() {
		entry := &csi.VolumeHealth_VolumeHealthEntry{Status: csi.VolumeHealthErrorType_DEGRADED, Message: condition.GetMessage()}
		if condition.GetHealth() == string(cairn.HealthUnavailable) {
			entry.Status = csi.VolumeHealthErrorType_INACCESSIBLE
		}
		for word := range strings.FieldsFuncSeq(condition.GetReason(), func(r rune) bool { return r == '_' }) {
			entry.Reason += strings.ToUpper(word[:1]) + word[1:]
		}
		if !slices.ContainsFunc(health.GetHealthStatuses(), func(other *csi.VolumeHealth_VolumeHealthEntry) bool {
			return other.GetStatus() == entry.GetStatus() && other.GetReason() == entry.GetReason()
		}) {
			health.HealthStatuses = append(health.HealthStatuses, entry)
		}
	}
	return health
}

// ControllerGetVolumeHealth implements csi.ControllerServer.
func (s *Service) ControllerGetVolumeHealth(ctx context.Context, req *csi.ControllerGetVolumeHealthRequest) (*csi.ControllerGetVolumeHealthResponse, error) {
	share, err := s.Cluster.Volume(ctx, req.GetVolumeId())
	return &csi.ControllerGetVolumeHealthResponse{VolumeHealth: toHealth(share)}, err
}

// ControllerListVolumeHealth implements csi.ControllerServer.
func (s *Service) ControllerListVolumeHealth(ctx context.Context, req *csi.ControllerListVolumeHealthRequest) (*csi.ControllerListVolumeHealthResponse, error) {
	shares, next, err := s.listShares(ctx, req.GetMaxEntries(), req.GetStartingToken())
	response := &csi.ControllerListVolumeHealthResponse{NextToken: next}
	for _, share := range shares {
		response.Entries = append(response.Entries, toHealth(share))
	}
	return response, err
}

// GetCapacity implements csi.ControllerServer. It ignores the topology, because nodes reach the
// pools of every zone.
func (s *Service) GetCapacity(ctx context.Context, req *csi.GetCapacityRequest) (*csi.GetCapacityResponse, error) {
	c, err := parseClass(req.GetParameters(), nil)
	if err != nil {
		return nil, err
	}
	capacity, err := s.Cluster.API().Quotas().GetCapacity(ctx, &pb.GetCapacityRequest{
		Type: c.typeName, Protocol: string(c.protocol), Zone: c.zone, Replicas: c.replicas,
	})
	return &csi.GetCapacityResponse{AvailableCapacity: capacity.GetAvailable(), MaximumVolumeSize: wrapperspb.Int64(capacity.GetLargest())}, err
}
