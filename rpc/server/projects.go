package server

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type projectService struct {
	pb.UnimplementedProjectServiceServer
	*Server
}

// CreateProject creates a project.
func (s *projectService) CreateProject(ctx context.Context, req *pb.CreateProjectRequest) (*pb.CreateProjectResponse, error) {
	p := req.GetProject()
	if err := checkProfile(p.GetDisplayName(), p.GetDescription(), p.GetName()); err != nil {
		return nil, err
	}
	backups, err := s.parseInheritedBackupSchedule(ctx, p.GetBackupSchedule())
	if err != nil {
		return nil, err
	}
	project, err := s.commitProject(ctx, req.GetMutation(), &fsm.CreateProject{Fallback: cairn.ProjectID(randomName()), Project: cairn.Project{
		ID: cairn.ProjectID(p.GetName()), DisplayName: cmp.Or(p.GetDisplayName(), p.GetName()), Description: p.GetDescription(), Disabled: p.GetDisabled(),
		Backups: backups,
	}})
	return &pb.CreateProjectResponse{Project: project}, err
}

// UpdateProject changes a project.
func (s *projectService) UpdateProject(ctx context.Context, req *pb.UpdateProjectRequest) (*pb.UpdateProjectResponse, error) {
	if err := checkProfile(req.GetDisplayName(), req.GetDescription(), req.GetProject()); err != nil {
		return nil, err
	}
	cmd := &fsm.UpdateProject{
		ID: cairn.ProjectID(req.GetProject()), DisplayName: req.DisplayName, Description: req.Description, Disabled: req.Disabled,
	}
	if req.GetBackupSchedule() != nil {
		backups, err := s.parseInheritedBackupSchedule(ctx, req.GetBackupSchedule())
		if err != nil {
			return nil, err
		}
		cmd.Backups = &backups
	}
	project, err := s.commitProject(ctx, req.GetMutation(), cmd)
	return &pb.UpdateProjectResponse{Project: project}, err
}

func (s *Server) commitProject(ctx context.Context, m *pb.Mutation, cmd fsm.Command) (*pb.Project, error) {
	out, err := s.commitMutation(ctx, changeFromCommand(m, cmd))
	if err != nil || out.isDryRun {
		return &pb.Project{Name: out.id}, err
	}
	project := out.view.Project(cairn.ProjectID(out.id))
	if project == nil {
		return nil, objectDeletedError(cairn.KindProject, out.id)
	}
	return projectPB(*project), nil
}

// DeleteProject deletes a project.
func (s *projectService) DeleteProject(ctx context.Context, req *pb.DeleteProjectRequest) (*pb.DeleteProjectResponse, error) {
	err := cairn.CheckName("project", req.GetProject())
	if err == nil {
		_, err = s.commitMutation(ctx, changeFromCommand(req.GetMutation(), &fsm.DeleteProject{ID: cairn.ProjectID(req.GetProject())}))
	}
	return &pb.DeleteProjectResponse{}, err
}

// GetProject returns a project in which the caller has a role.
func (s *projectService) GetProject(ctx context.Context, req *pb.GetProjectRequest) (*pb.GetProjectResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	if id := cairn.ProjectID(req.GetProject()); callerOf(ctx).rights.roleIn(id) != "" {
		if project := v.Project(id); project != nil {
			return &pb.GetProjectResponse{Project: projectPB(*project)}, nil
		}
	}
	return nil, fmt.Errorf("project %s: %w", quoteTruncated(req.GetProject()), cairn.ErrNotFound)
}

// ListProjects returns a page of the projects in which the caller has a role. It includes those that
// exist only because a resource, a user or a quota names them.
func (s *projectService) ListProjects(ctx context.Context, req *pb.ListProjectsRequest) (*pb.ListProjectsResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	rights := callerOf(ctx).rights
	visible := filter(slices.Values(v.AllProjects()), func(id cairn.ProjectID) bool { return rights.roleIn(id) != "" })
	projects, next, err := paginate(visible, req.GetPageSize(), req.GetPageToken(),
		func(id cairn.ProjectID) string { return string(id) }, func(id cairn.ProjectID) *pb.Project { return projectPB(v.ProjectOrDefaults(id)) })
	return &pb.ListProjectsResponse{Projects: projects, NextPageToken: next}, err
}

func projectPB(p cairn.Project) *pb.Project {
	return &pb.Project{
		Id: string(p.ID), Name: string(p.ID), DisplayName: p.DisplayName, Description: p.Description, Disabled: p.Disabled,
		BackupSchedule: backupSchedulePB(p.Backups),
	}
}
