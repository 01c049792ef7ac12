package resource

import (
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TypeAPI serves the extra specs and the project access of types, which Manila and Cinder have in
// almost the same form.
type TypeAPI struct {
	Format cairn.Format
	// Visible returns the extra specs that the caller may read. If it is nil, only administrators
	// can read any.
	Visible func(*rest.Request, *pb.ShareType) map[string]string
	// DecodeSpecs validates the extra specs in the body's key, or in the whole body if key is "".
	DecodeSpecs func(r *rest.Request, key string) (map[string]string, error)
	// CheckRemoval returns an error if an extra spec is required. It may be nil.
	CheckRemoval func(r *rest.Request, key string) error
	// PublicStatus is the status for a change of the projects of a public type.
	PublicStatus int
}

// Routes returns the routes below /types/{type}. accessPaths are the last segments of the paths
// that list a type's projects.
func (a TypeAPI) Routes(accessPaths ...string) []rest.Route {
	routes := []rest.Route{
		{Pattern: "GET /types/{type}/extra_specs", Admin: a.Visible == nil, Handle: a.showSpecs},
		{Pattern: "GET /types/{type}/extra_specs/{key}", Admin: a.Visible == nil, Handle: a.showSpecs},
		{Pattern: "POST /types/{type}/extra_specs", Admin: true, Handle: a.setSpecs},
		{Pattern: "PUT /types/{type}/extra_specs/{key}", Admin: true, Handle: a.setSpec},
		{Pattern: "DELETE /types/{type}/extra_specs/{key}", Admin: true, Handle: a.deleteSpec},
		{Pattern: "POST /types/{type}/action", Action: "addProjectAccess", Admin: true, Handle: a.changeAccess},
		{Pattern: "POST /types/{type}/action", Action: "removeProjectAccess", Admin: true, Handle: a.changeAccess},
	}
	for _, path := range accessPaths {
		routes = append(routes, rest.Route{Pattern: "GET /types/{type}/" + path, Admin: true, Handle: a.listAccess})
	}
	return routes
}

func (a TypeAPI) showSpecs(r *rest.Request) (rest.Response, error) {
	t, err := GetType(r, a.Format, r.Param("type"))
	if err != nil {
		return rest.Response{}, err
	}
	specs, key := ExtraSpecs(t), r.Param("key")
	if a.Visible != nil {
		specs = a.Visible(r, t)
	}
	if key == "" {
		return rest.OK("extra_specs", specs)
	}
	value, ok := specs[key]
	if !ok {
		return rest.Response{}, notFound("extra spec", key)
	}
	return rest.OK(key, value)
}

func (a TypeAPI) setSpecs(r *rest.Request) (rest.Response, error) {
	specs, err := a.DecodeSpecs(r, "extra_specs")
	if err != nil {
		return rest.Response{}, err
	}
	return rest.Response{Status: http.StatusOK, Body: rest.Object{"extra_specs": specs}}, a.putSpecs(r, specs)
}

func (a TypeAPI) setSpec(r *rest.Request) (rest.Response, error) {
	specs, err := a.DecodeSpecs(r, "")
	if err != nil {
		return rest.Response{}, err
	}
	if _, ok := specs[r.Param("key")]; !ok || len(specs) != 1 {
		return rest.Response{}, rest.BadRequest("body: want only the key %.60q, which the URL names", r.Param("key"))
	}
	return rest.Response{Status: http.StatusOK, Body: specs}, a.putSpecs(r, specs)
}

func (a TypeAPI) putSpecs(r *rest.Request, specs map[string]string) error {
	for key := range specs {
		if strings.ContainsFunc(key, func(c rune) bool { return !isAlphanumeric(c) && !strings.ContainsRune("_.:-", c) }) {
			return rest.BadRequest("extra spec %.60q: want a key of letters, digits, dots, colons, dashes and underscores", key)
		}
	}
	return EditType(r, a.Format, r.Param("type"), func(edit *TypeEdit) error {
		maps.Copy(edit.Specs, specs)
		return nil
	})
}

func (a TypeAPI) deleteSpec(r *rest.Request) (rest.Response, error) {
	key := r.Param("key")
	return rest.Empty(http.StatusAccepted, EditType(r, a.Format, r.Param("type"), func(edit *TypeEdit) error {
		if a.CheckRemoval != nil {
			if err := a.CheckRemoval(r, key); err != nil {
				return err
			}
		}
		if _, ok := edit.Specs[key]; !ok {
			return notFound("extra spec", key)
		}
		delete(edit.Specs, key)
		return nil
	}))
}

func (a TypeAPI) listAccess(r *rest.Request) (rest.Response, error) {
	t, err := GetType(r, a.Format, r.Param("type"))
	if err != nil {
		return rest.Response{}, err
	}
	if !t.GetPrivate() {
		return rest.Response{}, rest.NotFound("type %q: is public, so it has no list of projects", TypeName(t))
	}
	kind := string(KindOf(a.Format))
	var views []rest.Object
	for _, project := range t.GetProjects() {
		views = append(views, rest.Object{kind + "_type_id": t.GetId(), "project_id": project})
	}
	return rest.OK(kind+"_type_access", views)
}

func (a TypeAPI) changeAccess(r *rest.Request) (rest.Response, error) {
	var body struct{ Project string }
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return rest.Response{}, err
	}
	if err := cairn.CheckName("project", body.Project); err != nil {
		return rest.Response{}, err
	}
	_, err := UpdateType(r, a.Format, r.Param("type"), func(t *pb.ShareType, request *pb.UpdateTypeRequest) error {
		switch adds, has := r.Action == "addProjectAccess", slices.Contains(t.GetProjects(), body.Project); {
		case !t.GetPrivate():
			return rest.Errorf(a.PublicStatus, "type %q: is public, so every project has access", TypeName(t))
		case adds && has:
			return rest.Conflict("type %q: project %s already has access", TypeName(t), body.Project)
		case adds:
			request.AddProjects = []string{body.Project}
		case has:
			request.RemoveProjects = []string{body.Project}
		default:
			return rest.NotFound("type %q: project %s has no access", TypeName(t), body.Project)
		}
		return nil
	})
	return rest.Empty(http.StatusAccepted, err)
}

// DecodeSpecs parses the object in the body's key, or the whole body if key is "".
func DecodeSpecs[V any](r *rest.Request, key string) (specs map[string]V, err error) {
	if key == "" {
		err = r.Decode(&specs)
	} else {
		err = r.DecodeKey(key, &specs)
	}
	if err == nil && specs == nil {
		err = rest.BadRequest("body: want an object of specs, not null")
	}
	return specs, err
}
