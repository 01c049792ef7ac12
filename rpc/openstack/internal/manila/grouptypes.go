package manila

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const groupTypes = resource.GroupTypes(cairn.FormatFiles)

// withGroupVersions sets the microversions that all routes of groups share.
func withGroupVersions(routes []rest.Route) []rest.Route {
	for i := range routes {
		routes[i].Since, routes[i].ExperimentalBefore = 31, 55
	}
	return routes
}

func groupTypeRoutes() []rest.Route {
	specs := resource.GroupSpecs{Types: groupTypes, Path: "/share-group-types/{type}/group-specs", Created: http.StatusOK, Deleted: http.StatusNoContent, MinValueLength: 1}
	return withGroupVersions(append(specs.Routes(), []rest.Route{
		{Pattern: "GET /share-group-types", Handle: listGroupTypes},
		{Pattern: "POST /share-group-types", Admin: true, Handle: createGroupType},
		{Pattern: "GET /share-group-types/default", Handle: func(r *rest.Request) (rest.Response, error) {
			return groupTypeResponse(groupTypes.Find(r, resource.DefaultGroupType))
		}},
		{Pattern: "GET /share-group-types/{type}", Handle: func(r *rest.Request) (rest.Response, error) {
			return groupTypeResponse(groupTypes.Get(r, r.Param("type")))
		}},
		{Pattern: "DELETE /share-group-types/{type}", Admin: true, Handle: func(r *rest.Request) (rest.Response, error) {
			return rest.Empty(http.StatusNoContent, groupTypes.Delete(r))
		}},
		{Pattern: "GET /share-group-types/{type}/access", Admin: true, Handle: listGroupTypeAccess},
		{Pattern: "POST /share-group-types/{type}/action", Action: "addProjectAccess", Admin: true, Handle: changeGroupTypeAccess},
		{Pattern: "POST /share-group-types/{type}/action", Action: "removeProjectAccess", Admin: true, Handle: changeGroupTypeAccess},
	}...))
}

type groupTypeView struct {
	ID         string            `json:"id"`
	Name       string            `json:"name"`
	IsPublic   bool              `json:"is_public"`
	Specs      map[string]string `json:"group_specs"`
	ShareTypes []string          `json:"share_types"`
	IsDefault  bool              `json:"is_default" since:"46"`
}

func newGroupTypeView(t *pb.GroupType) groupTypeView {
	name := resource.DisplayName(t.GetName(), t.DisplayName)
	return groupTypeView{t.GetId(), name, !t.GetPrivate(), t.GetSpecs(), t.GetShareTypes(), name == resource.DefaultGroupType}
}

func groupTypeResponse(t *pb.GroupType, err error) (rest.Response, error) {
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("share_group_type", newGroupTypeView(t))
}

// groupSpecsFilter parses the parameter group_specs, which clients write as a Python dictionary.
func groupSpecsFilter(r *rest.Request) (specs map[string]rest.Text, _ error) {
	text := r.Query.Get("group_specs")
	switch {
	case text == "":
		return nil, nil
	case r.Version < 66:
		return nil, rest.BadRequest("group_specs: this filter needs microversion 2.66")
	case json.Unmarshal([]byte(text), &specs) != nil && json.Unmarshal([]byte(strings.ReplaceAll(text, "'", `"`)), &specs) != nil:
		return nil, rest.BadRequest("group_specs %.60q: want a form such as {'key': 'value'}", text)
	}
	return specs, nil
}

func listGroupTypes(r *rest.Request) (rest.Response, error) {
	want, err := groupSpecsFilter(r)
	if err != nil {
		return rest.Response{}, err
	}
	types, err := groupTypes.List(r)
	if err != nil {
		return rest.Response{}, err
	}
	var views []groupTypeView
	for _, t := range types {
		views = append(views, newGroupTypeView(t))
	}
	for key, value := range want {
		views = slices.DeleteFunc(views, func(v groupTypeView) bool { return v.Specs[key] != string(value) })
	}
	return rest.OK("share_group_types", views)
}

func createGroupType(r *rest.Request) (rest.Response, error) {
	body := struct {
		Name       string            `json:"name"`
		IsPublic   rest.Bool         `json:"is_public"`
		Specs      map[string]string `json:"group_specs"`
		ShareTypes []string          `json:"share_types"`
	}{IsPublic: true}
	if err := r.DecodeKey("share_group_type", &body); err != nil {
		return rest.Response{}, err
	}
	if body.Name == "" || len(body.ShareTypes) == 0 || slices.Contains(body.ShareTypes, "") {
		return rest.Response{}, rest.BadRequest("share_group_type: needs a name and share_types")
	}
	ids, err := resource.FindMemberTypes(r, cairn.FormatFiles, body.ShareTypes)
	if err != nil {
		return rest.Response{}, err
	}
	return groupTypeResponse(groupTypes.Create(r, body.Name, &pb.GroupType{Private: !bool(body.IsPublic), Specs: body.Specs, ShareTypes: ids}))
}

func listGroupTypeAccess(r *rest.Request) (rest.Response, error) {
	t, err := groupTypes.Get(r, r.Param("type"))
	if err != nil {
		return rest.Response{}, err
	}
	if !t.GetPrivate() {
		return rest.Response{}, rest.NotFound("share group type %s: is public, so it has no list of projects", t.GetId())
	}
	var entries []rest.Object
	for _, project := range t.GetProjects() {
		entries = append(entries, rest.Object{"share_group_type_id": t.GetId(), "project_id": project})
	}
	return rest.OK("share_group_type_access", entries)
}

func changeGroupTypeAccess(r *rest.Request) (rest.Response, error) {
	var body struct {
		Project string `json:"project"`
	}
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return rest.Response{}, err
	}
	t, err := groupTypes.Get(r, r.Param("type"))
	if err != nil {
		return rest.Response{}, err
	}
	request := &pb.UpdateGroupTypeRequest{}
	switch add, has := r.Action == "addProjectAccess", slices.Contains(t.GetProjects(), body.Project); {
	case !t.GetPrivate():
		return rest.Response{}, rest.Conflict("share group type %s: is public, so every project has access", t.GetId())
	case add && has:
		return rest.Response{}, rest.Conflict("project %s: has access already", body.Project)
	case add:
		request.AddProjects = []string{body.Project}
	case !has:
		return rest.Response{}, rest.NotFound("project %.80q: has no access to this share group type", body.Project)
	default:
		request.RemoveProjects = []string{body.Project}
	}
	_, err = groupTypes.Update(r, request)
	return rest.Empty(http.StatusAccepted, err)
}
