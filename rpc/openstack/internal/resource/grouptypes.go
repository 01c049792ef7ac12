package resource

import (
	"regexp"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// DefaultGroupType is the display name of the group type that requests get by default.
const DefaultGroupType = "default"

// GroupTypes is the group types of one format.
type GroupTypes cairn.Format

// Get returns a group type by its ID.
func (format GroupTypes) Get(r *rest.Request, id string) (*pb.GroupType, error) {
	if IsID(id) {
		response, err := r.GroupTypes.GetGroupType(r.Context(), &pb.GetGroupTypeRequest{Type: id})
		if err != nil || response.GetType().GetFormat() == string(format) {
			return response.GetType(), err
		}
	}
	return nil, notFound("group type", id)
}

func (format GroupTypes) all(r *rest.Request) ([]*pb.GroupType, error) {
	types, err := rest.AllPages(func(token string) (*pb.ListGroupTypesResponse, error) {
		return r.GroupTypes.ListGroupTypes(r.Context(), &pb.ListGroupTypesRequest{PageToken: token})
	}, (*pb.ListGroupTypesResponse).GetTypes)
	return slices.DeleteFunc(types, func(t *pb.GroupType) bool { return t.GetFormat() != string(format) }), err
}

// Find returns a group type by its ID or display name.
func (format GroupTypes) Find(r *rest.Request, text string) (*pb.GroupType, error) {
	types, err := format.all(r)
	if err != nil {
		return nil, err
	}
	for _, t := range types {
		if t.GetId() == text || DisplayName(t.GetName(), t.DisplayName) == text {
			return t, nil
		}
	}
	return nil, notFound("group type", text)
}

// List returns the group types that the caller's project can use. Administrators select others with
// the parameter is_public.
func (format GroupTypes) List(r *rest.Request) ([]*pb.GroupType, error) {
	types, err := format.all(r)
	if err != nil {
		return nil, err
	}
	return selectByPrivacy(r, types)
}

// Create creates a group type with the display name. It sets the name and format of t.
func (format GroupTypes) Create(r *rest.Request, displayName string, t *pb.GroupType) (*pb.GroupType, error) {
	if strings.TrimSpace(displayName) == "" {
		return nil, rest.BadRequest("name: is missing")
	}
	t.Name, t.DisplayName, t.Format = NewName(cairn.KindGroupType, displayName), &displayName, string(format)
	response, err := r.GroupTypes.CreateGroupType(r.Context(), &pb.CreateGroupTypeRequest{Type: t})
	return response.GetType(), err
}

// Update changes the group type in the request's path.
func (format GroupTypes) Update(r *rest.Request, request *pb.UpdateGroupTypeRequest) (*pb.GroupType, error) {
	t, err := format.Get(r, r.Param("type"))
	if err != nil {
		return nil, err
	}
	request.Type = t.GetId()
	response, err := r.GroupTypes.UpdateGroupType(r.Context(), request)
	return response.GetType(), err
}

// Delete deletes the group type in the request's path.
func (format GroupTypes) Delete(r *rest.Request) error {
	t, err := format.Get(r, r.Param("type"))
	if err == nil {
		_, err = r.GroupTypes.DeleteGroupType(r.Context(), &pb.DeleteGroupTypeRequest{Type: t.GetId()})
	}
	return err
}

// GroupSpecs serves the specs of group types.
type GroupSpecs struct {
	Types GroupTypes
	// Path is the pattern of the specs, such as "/group_types/{type}/group_specs".
	Path string
	// The statuses of a successful POST and DELETE.
	Created, Deleted int
	MinValueLength   int
}

// Routes returns the routes of Path. The caller sets their microversions.
func (s GroupSpecs) Routes() []rest.Route {
	return []rest.Route{
		{Pattern: "GET " + s.Path, Admin: true, Handle: s.list},
		{Pattern: "POST " + s.Path, Admin: true, Handle: s.merge},
		{Pattern: "GET " + s.Path + "/{key}", Admin: true, Handle: s.getItem},
		{Pattern: "PUT " + s.Path + "/{key}", Admin: true, Handle: s.setItem},
		{Pattern: "DELETE " + s.Path + "/{key}", Admin: true, Handle: s.deleteItem},
	}
}

func (s GroupSpecs) list(r *rest.Request) (rest.Response, error) {
	t, err := s.Types.Get(r, r.Param("type"))
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("group_specs", t.GetSpecs())
}

func (s GroupSpecs) set(r *rest.Request, entries map[string]rest.Text) error {
	const maxValue = 255
	specs, validKey := TextMap(entries), regexp.MustCompile(`^[a-zA-Z0-9_.:-]+$`)
	for key := range specs {
		if !validKey.MatchString(key) {
			return rest.BadRequest("group spec %.40q: want a key of letters, digits and the characters _.:-", key)
		}
	}
	if err := CheckMetadata(specs, s.MinValueLength, maxValue); err != nil {
		return err
	}
	_, err := s.Types.Update(r, &pb.UpdateGroupTypeRequest{SetSpecs: specs})
	return err
}

func (s GroupSpecs) merge(r *rest.Request) (rest.Response, error) {
	var specs map[string]rest.Text
	if err := r.DecodeKey("group_specs", &specs); err != nil {
		return rest.Response{}, err
	}
	return rest.Response{Status: s.Created, Body: rest.Object{"group_specs": specs}}, s.set(r, specs)
}

func (s GroupSpecs) setItem(r *rest.Request) (rest.Response, error) {
	var specs map[string]rest.Text
	if err := r.Decode(&specs); err != nil {
		return rest.Response{}, err
	}
	value, ok := specs[r.Param("key")]
	if !ok || len(specs) != 1 {
		return rest.Response{}, rest.BadRequest("body: want only the key that the URL names")
	}
	if err := s.set(r, specs); err != nil {
		return rest.Response{}, err
	}
	return rest.OK(r.Param("key"), value)
}

func (s GroupSpecs) getItem(r *rest.Request) (rest.Response, error) {
	t, err := s.Types.Get(r, r.Param("type"))
	if err != nil {
		return rest.Response{}, err
	}
	value, ok := t.GetSpecs()[r.Param("key")]
	if !ok {
		return rest.Response{}, notFound("group spec", r.Param("key"))
	}
	return rest.OK(r.Param("key"), value)
}

func (s GroupSpecs) deleteItem(r *rest.Request) (rest.Response, error) {
	_, err := s.getItem(r)
	if err == nil {
		_, err = s.Types.Update(r, &pb.UpdateGroupTypeRequest{RemoveSpecs: []string{r.Param("key")}})
	}
	return rest.Empty(s.Deleted, err)
}

// FindMemberTypes returns the IDs of the share or volume types with the given IDs or display names.
func FindMemberTypes(r *rest.Request, format cairn.Format, names []string) (ids []string, _ error) {
	const maxNames = 64 // as in Cairn's API
	if len(names) > maxNames {
		return nil, rest.BadRequest("types: %d are named, at most %d are allowed", len(names), maxNames)
	}
	for _, name := range names {
		t, err := FindType(r, format, name)
		if err != nil {
			return nil, err
		}
		ids = append(ids, t.GetId())
	}
	return ids, nil
}
