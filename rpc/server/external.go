package server

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Roles are the roles of a principal.
type Roles struct {
	Cluster  cairn.UserRole                     `json:"cluster,omitempty"` // role in all projects; empty if none
	Projects map[cairn.ProjectID]cairn.UserRole `json:"projects,omitempty"`
	// Default is the project of requests that name none. Principal.External ignores it.
	Default cairn.ProjectID `json:"-"`
}

// VerifyPrincipal checks the principal's credential as an API call would, and returns the roles
// that its calls have.
func (s *Server) VerifyPrincipal(ctx context.Context, p Principal) (Roles, error) {
	if err := p.validate(); err != nil {
		return Roles{}, err
	}
	who := p.toCaller().claim
	v, err := s.verifyCaller(ctx, who)
	if err != nil {
		return Roles{}, toClientError(err)
	}
	r := who.effectiveRights(v)
	return Roles{Cluster: r.cluster, Projects: r.projects, Default: r.defaultProject}, nil
}

// validateExternal checks a principal of an identity provider. Its name must have a colon, which
// the name of a stored user cannot have, so it never gets a stored user's tokens or grants.
func (p Principal) validateExternal() error {
	if !strings.Contains(p.User, ":") || p.Serial != "" || p.Token != "" || p.Subject != "" || p.Session != (SessionRef{}) {
		return fmt.Errorf("principal: an external user needs a name such as oidc:NAME, and no other credential: %w", cairn.ErrUnauthenticated)
	}
	if role := p.External.Cluster; role == cairn.UserMember || role != "" && roleRank[role] == 0 {
		return fmt.Errorf("principal: role %s: want admin, operator or reader: %w", quoteTruncated(string(role)), cairn.ErrInvalid)
	}
	for project, role := range p.External.Projects {
		if role != cairn.UserMember && role != cairn.UserReader {
			return fmt.Errorf("principal: role %s in a project: want member or reader: %w", quoteTruncated(string(role)), cairn.ErrInvalid)
		}
		if err := cairn.CheckName("project", string(project)); err != nil {
			return err
		}
	}
	return nil
}

// externalRights returns the rights of an external user. As for a stored user, roles in disabled
// projects do not count.
func externalRights(v *fsm.View, roles *Roles) rights {
	r := rights{cluster: roles.Cluster, defaultProject: cairn.DefaultProject}
	if roleRank[r.cluster] > roleRank[cairn.UserMember] {
		return r
	}
	r.projects = maps.Clone(roles.Projects)
	maps.DeleteFunc(r.projects, func(project cairn.ProjectID, _ cairn.UserRole) bool {
		return v.ProjectOrDefaults(project).Disabled || v.IsProjectDeleted(project)
	})
	return r.withUsableDefault()
}

// limitExternalMember applies the limits on the records and metadata of project members. The state
// machine finds the projects of stored users only, and meta can name just one. Further projects are
// checked with dry runs, so concurrent requests can exceed their limits slightly.
func (s *Server) limitExternalMember(who *caller, meta *fsm.Meta, cmd fsm.Command) error {
	if who.claim.external == nil {
		return nil
	}
	for _, project := range slices.Sorted(maps.Keys(who.rights.projects)) {
		if who.rights.projects[project] != cairn.UserMember {
			continue
		}
		if meta.Project == "" {
			meta.Project = project
			continue
		}
		trial := *meta
		trial.Project = project
		if err := s.cfg.State.Machine().DryRun(trial, cmd).Err; errors.Is(err, cairn.ErrQuota) {
			return err
		}
	}
	return nil
}
