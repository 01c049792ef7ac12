package cinder

import (
	"net/http"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const groupTypes = resource.GroupTypes(cairn.FormatBlock)

// groupRoutesSince makes the routes start with the microversion, unless they start later.
func groupRoutesSince(v rest.Version, routes []rest.Route) []rest.Route {
	for i := range routes {
		routes[i].Since = max(v, routes[i].Since)
	}
	return routes
}

func groupTypeRoutes() []rest.Route {
	specs := resource.GroupSpecs{Types: groupTypes, Path: "/group_types/{type}/group_specs", Created: http.StatusAccepted, Deleted: http.StatusAccepted}
	return groupRoutesSince(11, append(specs.Routes(), []rest.Route{
		{Pattern: "GET /group_types", Handle: listGroupTypes},
		{Pattern: "POST /group_types", Admin: true, Handle: createGroupType},
		{Pattern: "GET /group_types/default", Handle: func(r *rest.Request) (rest.Response, error) {
			return groupTypeResponse(groupTypes.Find(r, resource.DefaultGroupType))
		}},
		{Pattern: "GET /group_types/{type}", Handle: func(r *rest.Request) (rest.Response, error) {
			return groupTypeResponse(groupTypes.Get(r, r.Param("type")))
		}},
		{Pattern: "PUT /group_types/{type}", Admin: true, Handle: updateGroupType},
		{Pattern: "DELETE /group_types/{type}", Admin: true, Handle: func(r *rest.Request) (rest.Response, error) {
			return rest.Empty(http.StatusAccepted, groupTypes.Delete(r))
		}},
	}...))
}

type groupTypeView struct {
	ID          string            `json:"id"`
	Name        string            `json:"name"`
	Description rest.Nullable     `json:"description"`
	IsPublic    bool              `json:"is_public"`
	Specs       map[string]string `json:"group_specs" admin:"true"`
	CreatedAt   rest.Time         `key:"created_at"`
}

func newGroupTypeView(t *pb.GroupType) groupTypeView {
	return groupTypeView{t.GetId(), resource.DisplayName(t.GetName(), t.DisplayName), rest.Nullable(t.GetDescription()), !t.GetPrivate(), t.GetSpecs(), rest.TimeOf(t.GetCreatedAt())}
}

func groupTypeResponse(t *pb.GroupType, err error) (rest.Response, error) {
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("group_type", newGroupTypeView(t))
}

func listGroupTypes(r *rest.Request) (rest.Response, error) {
	types, err := groupTypes.List(r)
	if err != nil {
		return rest.Response{}, err
	}
	var views []groupTypeView
	for _, t := range types {
		views = append(views, newGroupTypeView(t))
	}
	return rest.Respond(r, rest.List{Name: "group_types", Sorts: []string{"id", "name", "description", "is_public", "created_at", "updated_at"}}, views)
}

func createGroupType(r *rest.Request) (rest.Response, error) {
	body := struct {
		Name        string            `json:"name"`
		Description string            `json:"description"`
		IsPublic    rest.Bool         `json:"is_public"`
		Specs       map[string]string `json:"group_specs"`
	}{IsPublic: true}
	if err := r.DecodeKey("group_type", &body); err != nil {
		return rest.Response{}, err
	}
	response, err := groupTypeResponse(groupTypes.Create(r, body.Name, &pb.GroupType{Description: body.Description, Private: !bool(body.IsPublic), Specs: body.Specs}))
	response.Status = http.StatusAccepted
	return response, err
}

func updateGroupType(r *rest.Request) (rest.Response, error) {
	var body struct {
		Name        *string    `json:"name"`
		Description *string    `json:"description"`
		IsPublic    *rest.Bool `json:"is_public"`
	}
	if err := r.DecodeKey("group_type", &body); err != nil {
		return rest.Response{}, err
	}
	request := &pb.UpdateGroupTypeRequest{DisplayName: body.Name, Description: body.Description}
	switch {
	case body.Name != nil && strings.TrimSpace(*body.Name) == "":
		return rest.Response{}, rest.BadRequest("name: is empty")
	case body.IsPublic != nil:
		request.Private = new(!bool(*body.IsPublic))
	case body.Name == nil && body.Description == nil:
		return rest.Response{}, rest.BadRequest("group_type: needs name, description or is_public")
	}
	return groupTypeResponse(groupTypes.Update(r, request))
}
