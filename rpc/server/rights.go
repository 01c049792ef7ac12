package server

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// rights are the roles of a user, possibly narrowed by a token or a front end.
type rights struct {
	cluster  cairn.UserRole // for the cluster and every project; "" if none
	projects map[cairn.ProjectID]cairn.UserRole
	home     cairn.ProjectID // of requests that name no project
}

func rightsOf(v *fsm.View, user *cairn.User) rights {
	r := rights{cluster: user.Role, home: cairn.DefaultProject}
	if rank[user.Role] > rank[cairn.UserMember] {
		return r
	}
	r.projects = make(map[cairn.ProjectID]cairn.UserRole)
	if user.Project != "" {
		r.cluster, r.home, r.projects[user.Project] = "", user.Project, user.Role
	}
	for grant := range v.Grants(user.Name) {
		r.projects[grant.Project] = grant.Role
	}
	return r
}

func lowerRole(a, b cairn.UserRole) cairn.UserRole {
	if rank[b] < rank[a] {
		return b
	}
	return a
}

func higherRole(a, b cairn.UserRole) cairn.UserRole {
	if rank[b] > rank[a] {
		return b
	}
	return a
}

// in returns the role in a project, or "".
func (r rights) in(project cairn.ProjectID) cairn.UserRole {
	return higherRole(r.cluster, r.projects[project])
}

// highest returns the highest role in any project, or "".
func (r rights) highest() cairn.UserRole {
	highest := r.cluster
	for _, role := range r.projects {
		highest = higherRole(highest, role)
	}
	return highest
}

// narrow returns the part of the rights that is within a role and a project. "" does not narrow.
// In a single project, member is the highest role: the higher ones concern the cluster.
func (r rights) narrow(role cairn.UserRole, project cairn.ProjectID) rights {
	if project != "" {
		in := lowerRole(r.in(project), cairn.UserMember)
		r = rights{home: project, projects: map[cairn.ProjectID]cairn.UserRole{}}
		if in != "" {
			r.projects[project] = in
		}
	}
	if role == "" {
		return r
	}
	if r.cluster = lowerRole(r.cluster, role); r.cluster == cairn.UserMember {
		r.cluster = "" // a member needs a project
	}
	r.projects = maps.Clone(r.projects)
	for project, has := range r.projects {
		r.projects[project] = lowerRole(has, role)
	}
	return r
}

func (r rights) equal(other rights) bool {
	return r.cluster == other.cluster && maps.Equal(r.projects, other.projects)
}

// rights returns the rights of a claim that check has accepted in the same view.
func (c claim) rights(v *fsm.View) rights { return c.narrow(v, rightsOf(v, v.User(c.user))) }

// narrow applies the limits of the claim's token and front end.
func (c claim) narrow(v *fsm.View, r rights) rights {
	if c.token != "" {
		token := v.APIToken(c.token)
		r = r.narrow(token.Role, token.Project)
	}
	return r.narrow(c.role, c.project)
}

// authorised returns the caller with the rights that it has for a method. Handlers see only the
// projects in which its role suffices for that method, so they need not compare roles.
func (c caller) authorised(v *fsm.View, method string) (*caller, error) {
	user, least := *v.User(c.claim.user), methods[method].least
	c.user, c.rights, c.visible = &user, c.claim.rights(v), nil
	c.isConfined = c.claim.project != "" || c.claim.token != "" && v.APIToken(c.claim.token).Project != ""
	if user.Role, user.Project = c.rights.highest(), ""; user.Role == "" {
		return nil, fmt.Errorf("user %s: has no role within the project and role that this call is limited to: %w", user.Name, cairn.ErrDenied)
	}
	if rank[c.rights.cluster] >= max(rank[least], 1) {
		user.Role = c.rights.cluster
	} else {
		for _, project := range slices.Sorted(maps.Keys(c.rights.projects)) {
			role := c.rights.projects[project]
			if rank[role] < rank[least] {
				continue
			}
			c.visible, user.Role = append(c.visible, project), lowerRole(user.Role, role)
			if user.Project == "" || project == c.rights.home {
				user.Project = project
			}
		}
	}
	if err := authorise(&user, method); err != nil {
		return nil, err
	}
	if needsCertificate(method) && !c.claim.isCertificate() {
		return nil, fmt.Errorf("user %s: %s issues a credential, so it needs the user's client certificate: %w", user.Name, callOf(method), cairn.ErrDenied)
	}
	return &c, nil
}

// errRolesChanged ends a call that was authorised with roles that are out of date.
var errRolesChanged = fmt.Errorf("the caller's roles have changed; try again: %w", cairn.ErrUnavailable)

// check returns an error unless the view knows the caller with the rights that it was admitted with.
func (c *caller) check(v *fsm.View, at int64) error {
	if err := c.claim.check(v, at); err != nil {
		return err
	}
	if c.user != nil && !c.claim.rights(v).equal(c.rights) {
		return errRolesChanged
	}
	return nil
}

// reauthoriseTimeout is short, because the caller has been denied and is waiting for that response.
const reauthoriseTimeout = time.Second

// reauthorise authorises a caller by the current state, if that has other roles for it than old.
// This node may not have applied a recent grant yet. It returns nil if the denial stands.
func (s *Server) reauthorise(ctx context.Context, c *caller, old rights, method string) *caller {
	if rank[old.cluster] > rank[cairn.UserMember] {
		return nil // such users have no grants
	}
	ctx, cancel := context.WithTimeout(ctx, reauthoriseTimeout)
	defer cancel()
	v, err := s.cfg.State.ReadView(ctx)
	if err != nil || c.claim.check(v, s.at()) != nil || c.claim.rights(v).equal(old) {
		return nil
	}
	current, _ := c.authorised(v, method) // nil if it is denied
	return current
}

// withCurrentRoles repeats a call that failed because this node had outdated roles of the caller.
// Such a call has changed nothing.
func (s *Server) withCurrentRoles(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	response, err := handler(ctx, req)
	if c := callerOf(ctx); c.user != nil && (errors.Is(err, cairn.ErrDenied) || errors.Is(err, errRolesChanged)) {
		if current := s.reauthorise(ctx, c, c.rights, info.FullMethod); current != nil {
			return handler(context.WithValue(ctx, callerKey{}, current), req)
		}
	}
	return response, err
}
