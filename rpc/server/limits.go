package server

import (
	"context"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// ListLimits returns the limits and usage of a project, or the defaults.
func (s *quotaService) ListLimits(ctx context.Context, req *pb.ListLimitsRequest) (*pb.ListLimitsResponse, error) {
	const maxKinds = 16
	if n := len(req.GetDocumentKinds()); n > maxKinds {
		return nil, fmt.Errorf("quota: %d kinds of documents: want at most %d: %w", n, maxKinds, cairn.ErrInvalid)
	}
	caller := callerOf(ctx)
	project, err := caller.resolveProject(req.GetProject())
	if err != nil {
		return nil, err
	}
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	user := req.GetUser()
	if req.GetDefaults() {
		project, user = "", ""
	}
	statuses := slices.DeleteFunc(v.LimitStatuses(project, user, req.GetDocumentKinds()...), func(l fsm.LimitStatus) bool {
		t := v.TypeByID(l.Scope.Type)
		return t != nil && !caller.canSeeType(t)
	})
	return &pb.ListLimitsResponse{Limits: limitsPB(v, statuses)}, nil
}

// SetLimits changes the given limits of a project, or the defaults.
func (s *quotaService) SetLimits(ctx context.Context, req *pb.SetLimitsRequest) (*pb.SetLimitsResponse, error) {
	if req.GetDefaults() == (req.GetProject() != "") {
		return nil, fmt.Errorf("quota: want either a project or the defaults: %w", cairn.ErrInvalid)
	}
	project := cairn.ProjectID(req.GetProject())
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			command := &fsm.SetLimits{Project: project, RejectBelowUsage: req.GetRejectBelowUsage(), RejectAboveProject: req.GetRejectAboveProject()}
			for _, l := range req.GetLimits() {
				scope := cairn.QuotaScope{Project: project, User: l.GetUser(), Type: cairn.TypeID(l.GetTypeId())}
				if t := v.FindType(l.GetTypeId()); t != nil {
					scope.Type = t.ID()
				}
				command.Limits = append(command.Limits, cairn.ScopedLimit{Scope: scope, Resource: cairn.QuotaResource(l.GetResource()), Max: l.GetLimit()})
			}
			return command, nil
		},
		replay: func(string) fsm.Command { return &fsm.SetLimits{Project: project} },
	})
	if err != nil {
		return nil, err
	}
	return &pb.SetLimitsResponse{Limits: limitsPB(out.view, out.view.LimitStatuses(project, ""))}, nil
}

func limitsPB(v *fsm.View, statuses []fsm.LimitStatus) (limits []*pb.Limit) {
	for _, s := range statuses {
		l := &pb.Limit{Resource: string(s.Resource), User: s.Scope.User, TypeId: string(s.Scope.Type), Limit: s.Max, Used: s.Used, Own: s.IsOwn}
		if t := v.TypeByID(s.Scope.Type); t != nil {
			l.Type = t.Name
		}
		limits = append(limits, l)
	}
	return limits
}
