package cinder

import (
	"maps"
	"net/http"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func typeRoutes() []rest.Route {
	api := resource.TypeAPI{Format: cairn.FormatBlock, Visible: visibleTypeSpecs, DecodeSpecs: resource.DecodeSpecs[string], PublicStatus: http.StatusBadRequest}
	return append(api.Routes("os-volume-type-access"),
		rest.Route{Pattern: "GET /types", Handle: listTypes},
		rest.Route{Pattern: "GET /types/{type}", Handle: showType},
		rest.Route{Pattern: "POST /types", Admin: true, Handle: createType},
		rest.Route{Pattern: "PUT /types/{type}", Admin: true, Handle: updateType},
		rest.Route{Pattern: "DELETE /types/{type}", Admin: true, Handle: deleteType},
		rest.Route{Pattern: "GET /default-types", Since: 62, Admin: true, Handle: listDefaultTypes},
		rest.Route{Pattern: "GET /default-types/{project}", Since: 62, Admin: true, Handle: showDefaultType},
		rest.Route{Pattern: "PUT /default-types/{project}", Since: 62, Admin: true, Handle: setDefaultType},
		rest.Route{Pattern: "DELETE /default-types/{project}", Since: 62, Admin: true, Handle: unsetDefaultType},
	)
}

// typeView has the fields of every response. A creation and a read return more, and clients reject
// fields that Cinder does not return.
type typeView struct {
	ID          string            `json:"id"`
	Name        string            `json:"name"`
	Description rest.Nullable     `json:"description"`
	Public      bool              `json:"is_public"`
	ExtraSpecs  map[string]string `json:"extra_specs"`
	CreatedAt   rest.Time         `key:"created_at"`
}

type createdTypeView struct {
	typeView
	AccessPublic bool `json:"os-volume-type-access:is_public"`
}

type typeDetailView struct {
	createdTypeView
	QoS rest.Nullable `json:"qos_specs_id" admin:"true"`
}

func newTypeView(r *rest.Request, t *pb.ShareType) typeDetailView {
	v := typeView{
		ID: t.GetId(), Name: resource.TypeName(t), Description: rest.Nullable(t.GetDescription()), Public: !t.GetPrivate(),
		ExtraSpecs: visibleTypeSpecs(r, t), CreatedAt: rest.TimeOf(t.GetCreatedAt()),
	}
	return typeDetailView{createdTypeView{v, v.Public}, rest.Nullable(t.GetAnnotations()[resource.QoSKey])}
}

func visibleTypeSpecs(r *rest.Request, t *pb.ShareType) map[string]string {
	specs := resource.ExtraSpecs(t)
	maps.DeleteFunc(specs, func(key, _ string) bool {
		return !r.Caller.Admin && key != "multiattach" && key != "replication_enabled" && key != resource.ZonesSpec(cairn.FormatBlock)
	})
	return specs
}

// applyVolumeType applies the extra specs that concern the request for a new volume.
func applyVolumeType(t *pb.ShareType, zone string, request *pb.CreateShareRequest) error {
	if err := checkEncryptionRecord(t); err != nil {
		return err
	}
	if !resource.TypeAllowsZone(t, zone) {
		return rest.BadRequest("availability zone %.60q: the volume type does not allow it", zone)
	}
	request.PreferredProtocol = string(resource.VolumeProtocolOf(t))
	// Cinder has no route that adds a replica. A synchronous type has its own default.
	if needsStandby(t) {
		request.Replicas = 2
	}
	if request.GetSize() == 0 { // It has the size of its source.
		return nil
	}
	return resource.CheckTypeSize(t, request.GetSize())
}

// needsStandby reports whether each volume of the type is created with an asynchronous standby.
func needsStandby(t *pb.ShareType) bool {
	return t.GetSpecs()["replication_type"] == string(cairn.ReplicationDR) && resource.RequiresReplication(resource.ExtraSpecs(t))
}

func listTypes(r *rest.Request) (rest.Response, error) {
	list := rest.List{Name: "volume_types", Sorts: []string{"id", "name", "description", "is_public", "created_at", "qos_specs_id"}}
	if r.Caller.Admin {
		list.Filters = []string{"id", "name", "description", "qos_specs_id"}
	}
	wanted, err := r.QueryDict("extra_specs")
	if err != nil {
		return rest.Response{}, err
	}
	types, err := resource.ListRequestedTypes(r, cairn.FormatBlock)
	if err != nil {
		return rest.Response{}, err
	}
	var views []typeDetailView
	for _, t := range types {
		views = append(views, newTypeView(r, t))
	}
	if r.Version >= 52 || r.Caller.Admin {
		for key, value := range wanted {
			views = slices.DeleteFunc(views, func(v typeDetailView) bool { return v.ExtraSpecs[key] != value })
		}
	}
	return rest.Respond(r, list, views)
}

func showType(r *rest.Request) (rest.Response, error) {
	t, err := resource.GetTypeOrDefault(r, cairn.FormatBlock, r.Param("type"))
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("volume_type", newTypeView(r, t))
}

func createType(r *rest.Request) (rest.Response, error) {
	var body struct {
		Name, Description *string
		ExtraSpecs        map[string]string `json:"extra_specs"`
		Public            *rest.Bool        `json:"os-volume-type-access:is_public"`
	}
	if err := r.DecodeKey("volume_type", &body); err != nil {
		return rest.Response{}, err
	}
	t, err := resource.CreateType(r, cairn.FormatBlock, resource.TypeFields{Name: body.Name, Description: body.Description, Public: body.Public}, body.ExtraSpecs)
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("volume_type", newTypeView(r, t).createdTypeView)
}

func updateType(r *rest.Request) (rest.Response, error) {
	var body struct {
		Name, Description *string
		Public            *rest.Bool `json:"is_public"`
	}
	if err := r.DecodeKey("volume_type", &body); err != nil {
		return rest.Response{}, err
	}
	t, err := resource.UpdateTypeFields(r, cairn.FormatBlock, r.Param("type"), resource.TypeFields(body))
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("volume_type", newTypeView(r, t).typeView)
}

func deleteType(r *rest.Request) (rest.Response, error) {
	t, err := resource.GetType(r, cairn.FormatBlock, r.Param("type"))
	if err != nil {
		return rest.Response{}, err
	}
	defaults, err := resource.ProjectDefaults.List(r, rest.AllProjects)
	if err != nil {
		return rest.Response{}, err
	}
	if resource.IsBuiltInType(t) {
		return rest.Response{}, rest.BadRequest("type %q: is the default of the cluster, and cannot be deleted", resource.TypeName(t))
	}
	for _, d := range defaults {
		// Members can change the document, so it protects only a type that their project can use.
		if isProjectDefault(d) && d.Value == t.GetId() && resource.CanUse(d.GetProject(), t) {
			return rest.Response{}, rest.BadRequest("type %q: is the default of project %s; unset that first", resource.TypeName(t), d.GetProject())
		}
	}
	return rest.Empty(http.StatusAccepted, resource.DeleteType(r, t))
}
