package server

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type roleService struct {
	pb.UnimplementedRoleServiceServer
	*Server
}

// parseGrant validates the names in a grant, so that oversized values never reach the Raft log.
func parseGrant(g *pb.Grant) (cairn.Grant, error) {
	grant := cairn.Grant{User: g.GetUser(), Project: cairn.ProjectID(g.GetProject()), Role: cairn.UserRole(g.GetRole())}
	if grant.Role != "" && roleRank[grant.Role] == 0 {
		return grant, fmt.Errorf("role %s: want member or reader: %w", quoteTruncated(g.GetRole()), cairn.ErrInvalid)
	}
	if err := cairn.CheckName("user", grant.User); err != nil {
		return grant, err
	}
	return grant, cairn.CheckName("project", g.GetProject())
}

// GrantRole gives a user a role in a project.
func (s *roleService) GrantRole(ctx context.Context, req *pb.GrantRoleRequest) (*pb.GrantRoleResponse, error) {
	grant, err := parseGrant(req.GetGrant())
	if err == nil {
		_, err = s.commitMutation(ctx, changeFromCommand(req.GetMutation(), &fsm.GrantRole{Grant: grant}))
	}
	return &pb.GrantRoleResponse{}, err
}

// RevokeRole removes a user's role in a project.
func (s *roleService) RevokeRole(ctx context.Context, req *pb.RevokeRoleRequest) (*pb.RevokeRoleResponse, error) {
	grant, err := parseGrant(req.GetGrant())
	if err != nil {
		return nil, err
	}
	out, err := s.commitMutation(ctx, changeFromCommand(req.GetMutation(), &fsm.RevokeRole{User: grant.User, Project: grant.Project}))
	if err != nil {
		return nil, err
	}
	return &pb.RevokeRoleResponse{Notes: separateRuleNotes(out.view, grant.User, grant.Project)}, nil
}

// ListRoles returns a page of the roles of one user or of all users.
func (s *roleService) ListRoles(ctx context.Context, req *pb.ListRolesRequest) (*pb.ListRolesResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	who := callerOf(ctx)
	name, err := who.resolveUserFilter(v, req.GetUser())
	if err != nil {
		return nil, err
	}
	var all []*pb.Grant
	if name == who.user.Name {
		all = who.rights.grantsPB(name)
	} else {
		for user := range v.Users() {
			if name == "" || user.Name == name {
				all = append(all, rightsOf(v, user).grantsPB(user.Name)...)
			}
		}
	}
	grants, next, err := paginate(slices.Values(all), req.GetPageSize(), req.GetPageToken(),
		func(g *pb.Grant) string { return g.GetUser() + "\x00" + g.GetProject() }, func(g *pb.Grant) *pb.Grant { return g })
	return &pb.ListRolesResponse{Grants: grants, NextPageToken: next}, err
}

func (r rights) grantsPB(user string) (grants []*pb.Grant) {
	if r.cluster != "" {
		grants = append(grants, &pb.Grant{User: user, Role: string(r.cluster)})
	}
	for _, project := range slices.Sorted(maps.Keys(r.projects)) {
		grants = append(grants, &pb.Grant{User: user, Project: string(project), Role: string(r.projects[project])})
	}
	return grants
}
