package manila

import (
	"cmp"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// typeOptionalSnapshots is the microversion from which the extra spec snapshot_support is optional.
const typeOptionalSnapshots = 24

func typeRoutes() []rest.Route {
	api := resource.TypeAPI{Format: cairn.FormatFiles, DecodeSpecs: decodeTypeSpecs, CheckRemoval: checkTypeSpecRemoval, PublicStatus: http.StatusConflict}
	return append(api.Routes("share_type_access", "os-share-type-access"),
		rest.Route{Pattern: "GET /types", Handle: listTypes},
		rest.Route{Pattern: "GET /types/{type}", Handle: showType},
		rest.Route{Pattern: "POST /types", Admin: true, Handle: createType},
		rest.Route{Pattern: "PUT /types/{type}", Since: 50, Admin: true, Handle: updateType},
		rest.Route{Pattern: "DELETE /types/{type}", Admin: true, Handle: deleteType},
	)
}

type typeView struct {
	ID            string            `json:"id"`
	Name          string            `json:"name"`
	ExtraSpecs    map[string]any    `json:"extra_specs"`
	RequiredSpecs map[string]string `json:"required_extra_specs"`
	OldPublic     bool              `json:"os-share-type-access:is_public" before:"7"`
	Public        bool              `json:"share_type_access:is_public" since:"7"`
	Description   rest.Nullable     `json:"description" since:"41"`
	Default       bool              `json:"is_default" since:"46"`
}

func newTypeView(r *rest.Request, t *pb.ShareType, all []*pb.ShareType) typeView {
	specs := resource.ExtraSpecs(t)
	v := typeView{
		ID: t.GetId(), Name: resource.TypeName(t), Description: rest.Nullable(t.GetDescription()), Default: resource.SelectDefaultType(r, all).GetId() == t.GetId(),
		OldPublic: !t.GetPrivate(), Public: !t.GetPrivate(),
		ExtraSpecs: map[string]any{}, RequiredSpecs: map[string]string{resource.ShareServersSpec: specs[resource.ShareServersSpec]},
	}
	if !r.Caller.Admin && r.Version >= typeOptionalSnapshots {
		for _, key := range resource.FeatureSpecs() {
			v.ExtraSpecs[key] = false
		}
	}
	for key, value := range specs {
		if isStandard, _ := checkStandardSpec(key, value); isStandard || r.Caller.Admin {
			v.ExtraSpecs[key] = value
		}
	}
	return v
}

// checkStandardSpec validates the extra specs that Manila's API defines. Every user can see those.
func checkStandardSpec(key, value string) (isStandard, isValid bool) {
	switch {
	case key == resource.ShareServersSpec:
		_, isValid = rest.ParseBool(value)
	case slices.Contains(resource.FeatureSpecs(), key):
		_, isValid = resource.ParseBoolSpec(value)
	case key == "replication_type":
		isValid = slices.Contains([]string{"writable", "readable", "dr"}, value)
	case key == resource.ZonesSpec(cairn.FormatFiles):
		isValid = !slices.Contains(resource.SplitList(value), "")
	case key == "provisioning:min_share_size" || key == "provisioning:max_share_size":
		n, err := strconv.ParseUint(value, 10, 31)
		isValid = err == nil && n > 0
	default:
		return false, value != ""
	}
	return true, isValid
}

func parseTypeSpecs(entries map[string]rest.Text) (map[string]string, error) {
	specs := map[string]string{}
	for _, key := range slices.Sorted(maps.Keys(entries)) {
		value := string(entries[key])
		if _, isValid := checkStandardSpec(key, value); !isValid {
			return nil, rest.BadRequest("extra spec %.60q: %.60q is not a valid value", key, value)
		}
		if key == resource.ZonesSpec(cairn.FormatFiles) {
			value = strings.Join(resource.SplitList(value), ",")
		}
		specs[key] = value
	}
	return specs, nil
}

func decodeTypeSpecs(r *rest.Request, key string) (map[string]string, error) {
	entries, err := resource.DecodeSpecs[rest.Text](r, key)
	if err != nil {
		return nil, err
	}
	return parseTypeSpecs(entries)
}

func checkTypeSpecRemoval(r *rest.Request, key string) error {
	if key == resource.ShareServersSpec || key == resource.SnapshotsSpec && r.Version < typeOptionalSnapshots {
		return rest.Forbidden("extra spec %s: is required and cannot be deleted", key)
	}
	return nil
}

// typeResponse also has the key of the first clients, which were derived from Cinder's.
func typeResponse(r *rest.Request, t *pb.ShareType, err error) (rest.Response, error) {
	if err != nil {
		return rest.Response{}, err
	}
	all, err := resource.ListTypes(r, cairn.FormatFiles)
	if err != nil {
		return rest.Response{}, err
	}
	v := newTypeView(r, t, all)
	return rest.Response{Status: http.StatusOK, Body: rest.Object{"share_type": v, "volume_type": v}}, nil
}

func listTypes(r *rest.Request) (rest.Response, error) {
	wanted, err := r.QueryDict("extra_specs")
	if err != nil {
		return rest.Response{}, err
	}
	if len(wanted) > 0 && r.Version < 43 {
		return rest.Response{}, rest.BadRequest("extra_specs: this filter needs microversion 2.43")
	}
	types, err := resource.ListRequestedTypes(r, cairn.FormatFiles)
	if err != nil {
		return rest.Response{}, err
	}
	all, err := resource.ListTypes(r, cairn.FormatFiles)
	if err != nil {
		return rest.Response{}, err
	}
	var views []typeView
	for _, t := range types {
		if v := newTypeView(r, t, all); typeHasSpecs(t, v, wanted) {
			views = append(views, v)
		}
	}
	return rest.Response{Status: http.StatusOK, Body: rest.Object{"share_types": views, "volume_types": views}}, nil
}

// typeHasSpecs compares with the view, so that a filter cannot reveal a hidden extra spec.
func typeHasSpecs(t *pb.ShareType, v typeView, wanted map[string]string) bool {
	for key, value := range wanted {
		if key != resource.ZonesSpec(cairn.FormatFiles) {
			if v.ExtraSpecs[key] != value {
				return false
			}
		} else if slices.ContainsFunc(resource.SplitList(value), func(zone string) bool { return !resource.TypeAllowsZone(t, zone) }) {
			return false
		}
	}
	return true
}

func showType(r *rest.Request) (rest.Response, error) {
	t, err := resource.GetTypeOrDefault(r, cairn.FormatFiles, r.Param("type"))
	return typeResponse(r, t, err)
}

type typeRequest struct {
	Name        *string
	Description *string
	ExtraSpecs  map[string]rest.Text `json:"extra_specs"`
	OldPublic   *rest.Bool           `json:"os-share-type-access:is_public"`
	Public      *rest.Bool           `json:"share_type_access:is_public"`
}

func decodeTypeRequest(r *rest.Request) (*typeRequest, error) {
	var body struct {
		Share  *typeRequest `json:"share_type"`
		Volume *typeRequest `json:"volume_type"`
	}
	if err := r.Decode(&body); err != nil {
		return nil, err
	}
	if body.Share == nil && body.Volume == nil {
		return nil, rest.BadRequest(`body: want an object with the key "share_type"`)
	}
	return cmp.Or(body.Share, body.Volume), nil
}

func (body *typeRequest) fields() resource.TypeFields {
	return resource.TypeFields{Name: body.Name, Description: body.Description, Public: cmp.Or(body.OldPublic, body.Public)}
}

func createType(r *rest.Request) (rest.Response, error) {
	body, err := decodeTypeRequest(r)
	if err != nil {
		return rest.Response{}, err
	}
	specs, err := parseTypeSpecs(body.ExtraSpecs)
	switch {
	case err != nil:
		return rest.Response{}, err
	case specs[resource.ShareServersSpec] == "":
		return rest.Response{}, rest.BadRequest("extra spec %s: is missing; set it to True or False", resource.ShareServersSpec)
	case body.Description != nil && *body.Description != "" && r.Version < 41:
		return rest.Response{}, rest.BadRequest("description: needs microversion 2.41")
	case r.Version < typeOptionalSnapshots:
		specs[resource.SnapshotsSpec] = cmp.Or(specs[resource.SnapshotsSpec], "True")
	}
	t, err := resource.CreateType(r, cairn.FormatFiles, body.fields(), specs)
	return typeResponse(r, t, err)
}

func updateType(r *rest.Request) (rest.Response, error) {
	body, err := decodeTypeRequest(r)
	if err != nil {
		return rest.Response{}, err
	}
	t, err := resource.UpdateTypeFields(r, cairn.FormatFiles, r.Param("type"), body.fields())
	return typeResponse(r, t, err)
}

func deleteType(r *rest.Request) (rest.Response, error) {
	t, err := resource.GetType(r, cairn.FormatFiles, r.Param("type"))
	if err != nil {
		return rest.Response{}, err
	}
	// Cairn's recycle bin also has the shares that Manila's clients consider gone.
	deleted, err := resource.ListShares(r, &pb.ListSharesRequest{Project: rest.AllProjects, Deleted: true})
	if err != nil {
		return rest.Response{}, err
	}
	for _, s := range deleted {
		if isSoftDeleted(s) && s.GetTypeId() == t.GetId() {
			return rest.Response{}, rest.BadRequest("type %q: share %s in the recycle bin has it; delete that share first", resource.TypeName(t), s.GetId())
		}
	}
	return rest.Empty(http.StatusAccepted, resource.DeleteType(r, t))
}
