package server

import (
	"cmp"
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

// rights are the roles of a user, possibly restricted by an API token or by a front end such as the
// web console.
type rights struct {
	cluster        cairn.UserRole // role in the cluster and in every project; empty if none
	projects       map[cairn.ProjectID]cairn.UserRole
	defaultProject cairn.ProjectID // default project for requests that name none
}

func rightsOf(v *fsm.View, user *cairn.User) rights {
	r := rights{cluster: user.Role, defaultProject: cairn.DefaultProject}
	if user.Role == cairn.UserAdmin {
		return r
	}
	r.projects, r.defaultProject = make(map[cairn.ProjectID]cairn.UserRole), cmp.Or(user.Project, user.Account.DefaultProject, cairn.DefaultProject)
	add := func(project cairn.ProjectID, role cairn.UserRole) {
		switch {
		case v.ProjectOrDefaults(project).Disabled:
		case role == cairn.UserAdmin:
			r.cluster = role
		case project == "":
			r.cluster = higherRole(r.cluster, cairn.UserReader)
		default:
			r.projects[project] = higherRole(r.projects[project], role)
		}
	}
	if user.Project != "" {
		r.cluster = ""
		add(user.Project, user.Role)
	}
	for grant := range v.Grants(user.Name) {
		add(grant.Project, grant.Role)
	}
	if roleRank[r.cluster] > roleRank[cairn.UserMember] {
		r.projects = nil
	}
	if user.Project == "" {
		return r.withUsableDefault()
	}
	return r
}

// withUsableDefault replaces a default project in which the user has no role by the first project
// in which it has its highest role.
func (r rights) withUsableDefault() rights {
	if r.roleIn(r.defaultProject) == "" && len(r.projects) > 0 {
		r.defaultProject = slices.MinFunc(slices.Collect(maps.Keys(r.projects)), func(a, b cairn.ProjectID) int {
			return cmp.Or(roleRank[r.projects[b]]-roleRank[r.projects[a]], cmp.Compare(a, b))
		})
	}
	return r
}

func lowerRole(a, b cairn.UserRole) cairn.UserRole {
	if roleRank[b] < roleRank[a] {
		return b
	}
	return a
}

func higherRole(a, b cairn.UserRole) cairn.UserRole {
	if roleRank[b] > roleRank[a] {
		return b
	}
	return a
}

// roleIn returns the effective role in a project, or "" if there is none.
func (r rights) roleIn(project cairn.ProjectID) cairn.UserRole {
	return higherRole(r.cluster, r.projects[project])
}

// highestRole returns the highest role in any project, or "" if there is none.
func (r rights) highestRole() cairn.UserRole {
	highest := r.cluster
	for _, role := range r.projects {
		highest = higherRole(highest, role)
	}
	return highest
}

// restrictTo returns the rights limited to a maximum role and to one project. An empty argument
// sets no limit. Within a single project, the highest role is member, because higher roles are
// cluster-wide.
func (r rights) restrictTo(role cairn.UserRole, project cairn.ProjectID) rights {
	if project != "" {
		in := lowerRole(r.roleIn(project), cairn.UserMember)
		r = rights{defaultProject: project, projects: map[cairn.ProjectID]cairn.UserRole{}}
		if in != "" {
			r.projects[project] = in
		}
	}
	if role == "" {
		return r
	}
	if r.cluster = lowerRole(r.cluster, role); r.cluster == cairn.UserMember {
		r.cluster = "" // The member role exists only within a project.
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

// effectiveRights returns the user's roles after applying the restrictions of the credential.
// c.verifyCredential must have succeeded on the same view.
func (c claim) effectiveRights(v *fsm.View) rights {
	if c.external != nil {
		return c.restrictRights(v, externalRights(v, c.external))
	}
	return c.restrictRights(v, rightsOf(v, v.User(c.user)))
}

// restrictRights limits r to the role and project that the API token and the front end allow.
func (c claim) restrictRights(v *fsm.View, r rights) rights {
	if c.token != "" {
		token := v.APIToken(c.token)
		r = r.restrictTo(token.Role, token.Project)
	}
	r = r.restrictTo(c.role, c.project)
	delete(r.projects, cairn.ImageCacheProject) // A member could change the images of all projects.
	return r
}

// authoriseMethod checks that the caller may call the method. It returns a copy of the caller that
// sees only the projects in which its role permits the method. Handlers therefore need not compare
// roles.
func (c caller) authoriseMethod(v *fsm.View, method string) (*caller, error) {
	user, minRole := cairn.User{Name: c.claim.user}, methods[method].minRole
	if c.claim.external == nil {
		user = *v.User(c.claim.user)
	}
	c.user, c.rights, c.visible = &user, c.claim.effectiveRights(v), nil
	c.isConfined = c.claim.project != "" || c.claim.token != "" && v.APIToken(c.claim.token).Project != ""
	if user.Role, user.Project = c.rights.highestRole(), ""; user.Role == "" && minRole != anyUser {
		return nil, fmt.Errorf("user %s: has no role within the project and role that this call is limited to: %w", user.Name, cairn.ErrDenied)
	}
	if roleRank[c.rights.cluster] >= max(roleRank[minRole], 1) {
		user.Role = c.rights.cluster
	} else {
		for _, project := range slices.Sorted(maps.Keys(c.rights.projects)) {
			role := c.rights.projects[project]
			if roleRank[role] < roleRank[minRole] {
				continue
			}
			c.visible, user.Role = append(c.visible, project), lowerRole(user.Role, role)
			if user.Project == "" || project == c.rights.defaultProject {
				user.Project = project
			}
		}
	}
	if err := checkUserMayCall(&user, method); err != nil {
		return nil, err
	}
	if needsCertificate(method) && !c.claim.isUnrestrictedCert() && !c.claim.isLocalRoot {
		return nil, fmt.Errorf("user %s: %s issues a credential, so it needs the user's client certificate: %w", user.Name, shortMethodName(method), cairn.ErrDenied)
	}
	if revealsClusterKeys(method) && v.HasLocks() && !c.claim.isLocalRoot {
		return nil, cairn.CauseNeedsNodeRoot.Wrap(fmt.Errorf("request: gives access to the cluster's keys, so it needs root on a node while snapshots are locked: %w", cairn.ErrPrecondition))
	}
	if needsLogin(method) && !c.claim.isLogin() {
		return nil, fmt.Errorf("user %s: %s can give lasting access, so it needs a client certificate or a password login: %w", user.Name, shortMethodName(method), cairn.ErrDenied)
	}
	return &c, nil
}

// errRolesChanged aborts a call that was authorised with outdated roles.
var errRolesChanged = fmt.Errorf("the caller's roles have changed; try again: %w", cairn.ErrUnavailable)

// recheckRights returns an error if, in the given view, the caller's credential is no longer valid
// or its rights have changed since authorisation.
func (c *caller) recheckRights(v *fsm.View, at int64) error {
	if err := c.claim.verifyCredential(v, at); err != nil {
		return err
	}
	if c.user != nil && !c.claim.effectiveRights(v).equal(c.rights) {
		return errRolesChanged
	}
	return nil
}

// reauthoriseTimeout limits the linearizable read that rechecks a denied caller's rights. It is
// short, because the caller is waiting for the denial.
const reauthoriseTimeout = time.Second

// reauthoriseAfterLinearizableRead authorises a denied caller again on up-to-date state, because
// this node may not have applied a recent role grant yet. It returns nil if the caller's rights are
// unchanged, or the call is still denied.
func (s *Server) reauthoriseAfterLinearizableRead(ctx context.Context, c *caller, old rights, method string) *caller {
	if old.cluster == cairn.UserAdmin {
		// Skip the linearizable read, because no grant adds to an administrator's rights.
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, reauthoriseTimeout)
	defer cancel()
	v, err := s.cfg.State.ReadView(ctx)
	if err != nil || c.claim.verifyCredential(v, s.nowNanos()) != nil || c.claim.effectiveRights(v).equal(old) {
		return nil
	}
	current, _ := c.authoriseMethod(v, method) // The result is nil if the call is still denied.
	return current
}

// retryWithCurrentRoles is an interceptor. It retries a call that failed because this node's copy
// of the caller's roles was outdated. The retry is safe, because the failed call changed nothing.
func (s *Server) retryWithCurrentRoles(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	response, err := handler(ctx, req)
	if c := callerOf(ctx); c.user != nil && (errors.Is(err, cairn.ErrDenied) || errors.Is(err, errRolesChanged)) {
		if current := s.reauthoriseAfterLinearizableRead(ctx, c, c.rights, info.FullMethod); current != nil {
			return handler(context.WithValue(ctx, callerKey{}, current), req)
		}
	}
	return response, err
}
