package keystone

import (
	"cmp"
	"net/http"
	"slices"

	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func projectRoutes() []rest.Route {
	return []rest.Route{
		{Pattern: "GET /projects", Admin: true, Handle: listProjects},
		{Pattern: "POST /projects", Admin: true, Handle: createProject},
		{Pattern: "GET /projects/{project}", Handle: showProject},
		{Pattern: "PATCH /projects/{project}", Admin: true, Handle: updateProject},
		{Pattern: "DELETE /projects/{project}", Admin: true, Handle: deleteProject},
		{Pattern: "GET /auth/projects", Handle: listOwnProjects},
		{Pattern: "GET /users/{user}/projects", Handle: listProjectsOfUser},
	}
}

type projectView struct {
	ID          string      `json:"id"`
	Name        string      `json:"name"`
	Description string      `json:"description"`
	Enabled     bool        `json:"enabled"`
	DomainID    string      `json:"domain_id"`
	ParentID    string      `json:"parent_id"`
	IsDomain    bool        `json:"is_domain"`
	Tags        []string    `json:"tags"`
	Options     rest.Object `json:"options"`
	Links       links       `json:"links"`
}

func projectViewOf(r *rest.Request, p *pb.Project) projectView {
	return projectView{
		ID: p.GetName(), Name: p.GetDisplayName(), Description: p.GetDescription(), Enabled: !p.GetDisabled(),
		DomainID: domainID, ParentID: domainID, Links: linksTo(r, "projects", p.GetName()),
	}
}

func allProjects(r *rest.Request) ([]*pb.Project, error) {
	return rest.AllPages(func(token string) (*pb.ListProjectsResponse, error) {
		return r.Projects.ListProjects(r.Context(), &pb.ListProjectsRequest{PageToken: token})
	}, (*pb.ListProjectsResponse).GetProjects)
}

func respondProjects(r *rest.Request, isSelected func(*pb.Project) bool) (rest.Response, error) {
	projects, err := allProjects(r)
	if err != nil {
		return rest.Response{}, err
	}
	// No project has a tag or is a domain.
	selectsNone := r.Query.Get("tags") != "" || r.Query.Get("tags-any") != "" || flag(r, "is_domain") || !matches(r, "parent_id", domainID)
	var views []projectView
	for _, p := range projects {
		if !selectsNone && isSelected(p) && matchesEntity(r, p.GetDisplayName(), !p.GetDisabled()) {
			views = append(views, projectViewOf(r, p))
		}
	}
	return respondList(r, "projects", views)
}

func listProjects(r *rest.Request) (rest.Response, error) {
	return respondProjects(r, func(*pb.Project) bool { return true })
}

func listOwnProjects(r *rest.Request) (rest.Response, error) {
	return respondProjects(r, func(p *pb.Project) bool { return !p.GetDisabled() })
}

func listProjectsOfUser(r *rest.Request) (rest.Response, error) {
	user, err := getAccount(r, r.Param("user"))
	if err != nil {
		return rest.Response{}, err
	}
	return respondProjects(r, func(p *pb.Project) bool {
		return slices.ContainsFunc(user.GetRoles(), func(g *pb.Grant) bool { return g.GetProject() == "" || g.GetProject() == p.GetName() })
	})
}

type projectRequest struct {
	Name        *string               `json:"name"`
	Description rest.Optional[string] `json:"description"`
	Enabled     *bool                 `json:"enabled"`
	DomainID    string                `json:"domain_id"`
	ParentID    string                `json:"parent_id"`
	IsDomain    bool                  `json:"is_domain"`
	Tags        []string              `json:"tags"`
	Options     options               `json:"options"`
}

// options are Keystone's resource options, such as "immutable". Cairn has none of them.
type options map[string]any

func (o options) check() error {
	for name, value := range o {
		if value != nil && value != false {
			return rest.BadRequest("option %.60q: is not supported", name)
		}
	}
	return nil
}

func decodeProject(r *rest.Request) (body projectRequest, _ error) {
	switch err := r.DecodeKey("project", &body); {
	case err != nil:
		return body, err
	case body.IsDomain || cmp.Or(body.ParentID, domainID) != domainID || cmp.Or(body.DomainID, domainID) != domainID:
		return body, rest.BadRequest("project: must be directly in the domain %s; Cairn has no other domains and no nested projects", domainID)
	case len(body.Tags) > 0:
		return body, rest.BadRequest("project.tags: are not supported")
	}
	return body, body.Options.check()
}

func createProject(r *rest.Request) (rest.Response, error) {
	body, err := decodeProject(r)
	if err != nil {
		return rest.Response{}, err
	}
	if body.Name == nil {
		return rest.Response{}, rest.BadRequest("project.name: is missing")
	}
	response, err := r.Projects.CreateProject(r.Context(), &pb.CreateProjectRequest{Project: &pb.Project{
		DisplayName: *body.Name, Description: body.Description.Value, Disabled: body.Enabled != nil && !*body.Enabled,
	}})
	if err != nil {
		return rest.Response{}, err
	}
	return rest.Reply(http.StatusCreated, "project", projectViewOf(r, response.GetProject()))
}

func showProject(r *rest.Request) (rest.Response, error) {
	response, err := r.Projects.GetProject(r.Context(), &pb.GetProjectRequest{Project: r.Param("project")})
	if err != nil && !r.Caller.Admin {
		err = rest.Remap(err, http.StatusNotFound, http.StatusForbidden)
	}
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("project", projectViewOf(r, response.GetProject()))
}

func updateProject(r *rest.Request) (rest.Response, error) {
	body, err := decodeProject(r)
	if err := cmp.Or(checkIDs(r), err); err != nil {
		return rest.Response{}, err
	}
	response, err := r.Projects.UpdateProject(r.Context(), &pb.UpdateProjectRequest{
		Project: r.Param("project"), DisplayName: body.Name, Description: body.Description.Pointer(), Disabled: negated(body.Enabled),
	})
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("project", projectViewOf(r, response.GetProject()))
}

func deleteProject(r *rest.Request) (rest.Response, error) {
	err := checkIDs(r)
	if err == nil {
		_, err = r.Projects.DeleteProject(r.Context(), &pb.DeleteProjectRequest{Project: r.Param("project")})
	}
	return rest.Empty(http.StatusNoContent, rest.Remap(err, http.StatusBadRequest, http.StatusForbidden))
}
