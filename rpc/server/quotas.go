package server

import (
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type quotaService struct {
	pb.UnimplementedQuotaServiceServer
	*Server
}

// GetQuota returns a project's limits and usage.
func (s *quotaService) GetQuota(ctx context.Context, req *pb.GetQuotaRequest) (*pb.GetQuotaResponse, error) {
	project, err := callerOf(ctx).resolveProject(req.GetProject())
	if err != nil {
		return nil, err
	}
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	return &pb.GetQuotaResponse{Quota: quotaPB(v, v.Quota(project))}, nil
}

// SetQuota changes the given limits of a project and leaves the others unchanged.
func (s *quotaService) SetQuota(ctx context.Context, req *pb.SetQuotaRequest) (*pb.SetQuotaResponse, error) {
	project := cairn.ProjectID(req.GetProject())
	if err := cairn.CheckName("project", req.GetProject()); err != nil {
		return nil, err
	}
	for name, limit := range map[string]*int64{
		"shares": req.Shares, "bytes": req.Bytes, "snapshots": req.Snapshots, "snapshot bytes": req.SnapshotBytes,
	} {
		if limit != nil && *limit < cairn.Unlimited {
			return nil, fmt.Errorf("quota of %s: %d: want a number that is not negative, or -1 for unlimited: %w", name, *limit, cairn.ErrInvalid)
		}
	}
	command := &fsm.ChangeQuota{Project: project, Shares: req.Shares, Bytes: req.Bytes, Snapshots: req.Snapshots, SnapshotBytes: req.SnapshotBytes}
	for _, own := range []struct {
		name, unset string
		requested   *int64
		limit       **cairn.OwnLimit
	}{
		{"volumes", hintWithShares, req.Volumes, &command.Volumes},
		{"volume bytes", hintWithShares, req.VolumeBytes, &command.VolumeBytes},
		{"volume snapshots", hintWithShares, req.VolumeSnapshots, &command.VolumeSnapshots},
		{"volume snapshot bytes", hintWithShares, req.VolumeSnapshotBytes, &command.VolumeSnapshotBytes},
		{"records", hintDefault, req.Records, &command.Records},
		{"metadata bytes", hintDefault, req.MetadataBytes, &command.MetadataBytes},
	} {
		var err error
		if *own.limit, err = parseOptionalLimit(own.name, own.unset, own.requested); err != nil {
			return nil, err
		}
	}
	change := change{
		mutation: req.GetMutation(),
		build:    func(*fsm.View) (fsm.Command, error) { return command, nil },
		replay:   func(string) fsm.Command { return &fsm.ChangeQuota{Project: project} },
	}
	out, err := s.commitMutation(ctx, change)
	if err != nil {
		return nil, err
	}
	if !out.isDryRun {
		return &pb.SetQuotaResponse{Quota: quotaPB(out.view, out.view.Quota(project))}, nil
	}
	preview := quotaPB(out.view, command.Change(out.view.Quota(project)))
	requested := map[cairn.QuotaResource]*int64{
		cairn.QuotaShares: req.Shares, cairn.QuotaSize: req.Bytes, cairn.QuotaSnapshots: req.Snapshots, cairn.QuotaSnapshotSize: req.SnapshotBytes,
		cairn.QuotaVolumes: req.Volumes, cairn.QuotaVolumeSize: req.VolumeBytes,
		cairn.QuotaVolumeSnapshots: req.VolumeSnapshots, cairn.QuotaVolumeSnapshotSize: req.VolumeSnapshotBytes,
	}
	// A requested limit replaces the default, which the unchanged state still reports.
	preview.ScopedLimits = slices.DeleteFunc(preview.GetScopedLimits(), func(l *pb.Limit) bool {
		limit := requested[cairn.QuotaResource(l.GetResource())]
		return limit != nil && *limit >= 0 && l.GetUser() == "" && l.GetTypeId() == ""
	})
	return &pb.SetQuotaResponse{Quota: preview}, nil
}

// hintWithShares and hintDefault describe the effect of cairn.UnsetLimit in error messages.
const (
	hintWithShares = "to count them with shares"
	hintDefault    = "for the default"
)

func parseOptionalLimit(name, unset string, requested *int64) (*cairn.OwnLimit, error) {
	if requested == nil {
		return nil, nil
	}
	limit := cairn.OwnLimit(0)
	switch {
	case *requested < cairn.UnsetLimit || *requested == math.MaxInt64:
		return nil, fmt.Errorf("quota of %s: %d: want a number that is not negative, -1 for unlimited, or -2 %s: %w", name, *requested, unset, cairn.ErrInvalid)
	case *requested != cairn.UnsetLimit:
		limit = cairn.MakeOwnLimit(*requested)
	}
	return &limit, nil
}

// ListQuotas returns the limits and usage of all projects.
func (s *quotaService) ListQuotas(ctx context.Context, req *pb.ListQuotasRequest) (*pb.ListQuotasResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	projects := slices.Collect(v.Projects())
	if req.GetAllProjects() {
		projects = slices.Compact(slices.Sorted(slices.Values(append(projects, v.AllProjects()...))))
	}
	response := &pb.ListQuotasResponse{}
	for _, project := range projects {
		response.Quotas = append(response.Quotas, quotaPB(v, v.Quota(project)))
	}
	return response, nil
}
