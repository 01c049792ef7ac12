package server

import (
	"context"
	"fmt"
	"math"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type quotaService struct {
	pb.UnimplementedQuotaServiceServer
	*Server
}

// GetQuota is described in the proto file.
func (s *quotaService) GetQuota(ctx context.Context, req *pb.GetQuotaRequest) (*pb.GetQuotaResponse, error) {
	project, err := callerOf(ctx).project(req.GetProject())
	if err != nil {
		return nil, err
	}
	v, err := s.view(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	return &pb.GetQuotaResponse{Quota: quotaPB(v, v.Quota(project))}, nil
}

// SetQuota is described in the proto file.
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
		asked       *int64
		limit       **cairn.OwnLimit
	}{
		{"volumes", withShares, req.Volumes, &command.Volumes},
		{"volume bytes", withShares, req.VolumeBytes, &command.VolumeBytes},
		{"volume snapshots", withShares, req.VolumeSnapshots, &command.VolumeSnapshots},
		{"volume snapshot bytes", withShares, req.VolumeSnapshotBytes, &command.VolumeSnapshotBytes},
		{"records", byDefault, req.Records, &command.Records},
		{"metadata bytes", byDefault, req.MetadataBytes, &command.MetadataBytes},
	} {
		var err error
		if *own.limit, err = ownLimit(own.name, own.unset, own.asked); err != nil {
			return nil, err
		}
	}
	change := change{
		mutation: req.GetMutation(),
		build:    func(*fsm.View) (fsm.Command, error) { return command, nil },
		again:    func(string) fsm.Command { return &fsm.ChangeQuota{Project: project} },
	}
	out, err := s.commit(ctx, change)
	if err != nil {
		return nil, err
	}
	quota := out.view.Quota(project)
	if out.dry {
		quota = command.Change(quota)
	}
	return &pb.SetQuotaResponse{Quota: quotaPB(out.view, quota)}, nil
}

// sharedLimit in a request removes a limit. withShares and byDefault describe what applies then.
const (
	sharedLimit = -2
	withShares  = "to count them with shares"
	byDefault   = "for the default"
)

func ownLimit(name, unset string, asked *int64) (*cairn.OwnLimit, error) {
	if asked == nil {
		return nil, nil
	}
	limit := cairn.OwnLimit(0)
	switch {
	case *asked < sharedLimit || *asked == math.MaxInt64:
		return nil, fmt.Errorf("quota of %s: %d: want a number that is not negative, -1 for unlimited, or -2 %s: %w", name, *asked, unset, cairn.ErrInvalid)
	case *asked != sharedLimit:
		limit = cairn.MakeOwnLimit(*asked)
	}
	return &limit, nil
}

// ListQuotas is described in the proto file.
func (s *quotaService) ListQuotas(ctx context.Context, req *pb.ListQuotasRequest) (*pb.ListQuotasResponse, error) {
	v, err := s.view(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	answer := &pb.ListQuotasResponse{}
	for project := range v.Projects() {
		answer.Quotas = append(answer.Quotas, quotaPB(v, v.Quota(project)))
	}
	return answer, nil
}
