package server

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type annotationService struct {
	pb.UnimplementedAnnotationServiceServer
	*Server
}

// Annotate changes the annotations of a resource.
func (s *annotationService) Annotate(ctx context.Context, req *pb.AnnotateRequest) (*pb.AnnotateResponse, error) {
	if err := cmp.Or(checkPairsUpdate("annotation", req.GetSet(), req.GetRemove()), checkPairs("annotation", req.GetExpect())); err != nil {
		return nil, err
	}
	cmd := &fsm.Annotate{ID: strings.ToLower(req.GetId()), Set: req.GetSet(), Remove: req.GetRemove(), Expect: req.GetExpect()}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			if found := v.Annotated(cmd.ID); found == nil || !callerOf(ctx).canSee(found.Project) {
				return nil, fmt.Errorf("resource %s: %w", quoteTruncated(req.GetId()), cairn.ErrNotFound)
			}
			return cmd, nil
		},
		replay: func(string) fsm.Command { return cmd },
	})
	if err != nil {
		return nil, err
	}
	switch found := out.view.Annotated(cmd.ID); {
	case found == nil || !callerOf(ctx).canSee(found.Project):
		return nil, objectDeletedError("resource", cmd.ID)
	case out.isDryRun:
		return &pb.AnnotateResponse{Annotations: updatedPairs(found.Annotations, cmd.Set, cmd.Remove)}, nil
	default:
		return &pb.AnnotateResponse{Annotations: found.Annotations}, nil
	}
}
