package resource

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// ProjectDefaults holds the ID of a project's default volume type, under ProjectDefaultID.
const ProjectDefaults Documents[string] = "cinder.default-type"

// ProjectDefaultID returns the ID of a project's document in ProjectDefaults.
func ProjectDefaultID(project string) string { return DerivedID(string(ProjectDefaults), project) }

// cinderDefault is the name of Cinder's built-in type, which clients have in their configurations.
const cinderDefault = "__DEFAULT__"

// TypeName returns the name that OpenStack's clients see.
func TypeName(t *pb.ShareType) string {
	if t.GetFormat() == string(cairn.FormatBlock) && IsBuiltInType(t) {
		return DisplayName(cinderDefault, t.DisplayName)
	}
	return DisplayName(t.GetName(), t.DisplayName)
}

// ListTypes returns the types of a format that the caller can see.
func ListTypes(r *rest.Request, format cairn.Format) ([]*pb.ShareType, error) {
	response, err := r.Types.ListTypes(r.Context(), &pb.ListTypesRequest{})
	return slices.DeleteFunc(response.GetTypes(), func(t *pb.ShareType) bool { return t.GetFormat() != string(format) }), err
}

// FindType returns a type by its ID or display name. The empty string selects the default type.
func FindType(r *rest.Request, format cairn.Format, text string) (*pb.ShareType, error) {
	if text == "" {
		return defaultType(r, format)
	}
	response, err := r.Types.GetType(r.Context(), &pb.GetTypeRequest{Name: text, Format: string(format)})
	switch {
	case !errors.Is(err, cairn.ErrNotFound):
		return response.GetType(), err
	case text == cinderDefault && format == cairn.FormatBlock:
		return builtInType(r, format)
	}
	return nil, notFound(string(KindOf(format))+" type", text)
}

// FindTypeForCreation is like FindType, but also returns a built-in type that the cluster stores with
// its first share or volume. The ID of such a type is its name.
func FindTypeForCreation(r *rest.Request, format cairn.Format, text string) (*pb.ShareType, error) {
	t, missing := FindType(r, format, text)
	if builtIn := cairn.BuiltInType(text); !errors.Is(missing, cairn.ErrNotFound) || builtIn == nil || builtIn.Format != format {
		return t, missing
	}
	response, err := r.Types.GetType(r.Context(), &pb.GetTypeRequest{Name: text, IncludeBuiltIn: true})
	if errors.Is(err, cairn.ErrNotFound) || err == nil && response.GetType().GetId() != text {
		return nil, missing
	}
	return response.GetType(), err
}

// GetType returns a type by its ID.
func GetType(r *rest.Request, format cairn.Format, id string) (*pb.ShareType, error) {
	if !IsID(id) {
		return nil, notFound(string(KindOf(format))+" type", id)
	}
	return FindType(r, format, id)
}

// GetTypeOrDefault is like GetType, but also accepts the word "default".
func GetTypeOrDefault(r *rest.Request, format cairn.Format, id string) (*pb.ShareType, error) {
	if id == "default" {
		return defaultType(r, format)
	}
	return GetType(r, format, id)
}

func defaultType(r *rest.Request, format cairn.Format) (*pb.ShareType, error) {
	if format == cairn.FormatBlock {
		switch doc, err := ProjectDefaults.Get(r, ProjectDefaultID(r.Caller.Project)); {
		case err == nil:
			return GetType(r, format, doc.Value)
		case !errors.Is(err, cairn.ErrNotFound):
			return nil, err
		}
	}
	types, err := ListTypes(r, format)
	if t := SelectDefaultType(r, types); t != nil || err != nil {
		return t, err
	}
	return builtInType(r, format)
}

// SelectDefaultType returns the one of a format's types that the caller's project gets by default, or
// nil. It ignores ProjectDefaults, which takes precedence.
func SelectDefaultType(r *rest.Request, types []*pb.ShareType) *pb.ShareType {
	for _, project := range []string{r.Caller.Project, string(cairn.EveryProject)} {
		if i := slices.IndexFunc(types, func(t *pb.ShareType) bool { return slices.Contains(t.GetDefaultFor(), project) }); i >= 0 {
			return types[i]
		}
	}
	if i := slices.IndexFunc(types, IsBuiltInType); i >= 0 {
		return types[i]
	}
	return nil
}

func builtInName(format cairn.Format) string {
	if format == cairn.FormatBlock {
		return cairn.VolumeType
	}
	return cairn.DefaultType
}

// IsBuiltInType reports whether requests that name no type get t, unless their project or the
// cluster has another default.
func IsBuiltInType(t *pb.ShareType) bool {
	return t.GetName() == builtInName(cairn.Format(t.GetFormat()))
}

func builtInType(r *rest.Request, format cairn.Format) (*pb.ShareType, error) {
	response, err := r.Types.GetType(r.Context(), &pb.GetTypeRequest{Name: builtInName(format)})
	if errors.Is(err, cairn.ErrNotFound) || err == nil && !IsBuiltInType(response.GetType()) {
		return nil, notFound("default "+string(KindOf(format))+" type", builtInName(format))
	}
	return response.GetType(), err
}

// ListRequestedTypes returns the types that the query parameter is_public selects. By default these
// are the types that the caller's project can use; only administrators can ask for others.
func ListRequestedTypes(r *rest.Request, format cairn.Format) ([]*pb.ShareType, error) {
	types, err := ListTypes(r, format)
	if err != nil {
		return nil, err
	}
	return selectByPrivacy(r, types)
}

// restricted is a type or group type.
type restricted interface {
	GetPrivate() bool
	GetProjects() []string
}

// CanUse reports whether a project has access to a type or group type.
func CanUse(project string, t restricted) bool {
	return !t.GetPrivate() || slices.Contains(t.GetProjects(), project)
}

// selectByPrivacy applies the query parameter is_public.
func selectByPrivacy[T restricted](r *rest.Request, types []T) ([]T, error) {
	text := strings.ToLower(r.Query.Get("is_public"))
	public, ok := rest.ParseBool(text)
	switch {
	case !r.Caller.Admin || text == "all" || text == "none":
		return types, nil
	case !ok && text != "":
		return nil, rest.BadRequest("is_public %.40q: want true, false or all", text)
	case ok && !public:
		return slices.DeleteFunc(types, func(t T) bool { return !t.GetPrivate() }), nil
	}
	return slices.DeleteFunc(types, func(t T) bool { return !CanUse(r.Caller.Project, t) }), nil
}

// TypeFields holds the attributes of a type that both APIs can set. A nil field is left unchanged.
type TypeFields struct {
	Name, Description *string
	Public            *rest.Bool
}

func (f TypeFields) validate() error {
	const maxLength = 255
	switch {
	case f.Name != nil && (strings.TrimSpace(*f.Name) == "" || utf8.RuneCountInString(*f.Name) > maxLength):
		return rest.BadRequest("name: want 1 to %d characters", maxLength)
	case f.Description != nil && utf8.RuneCountInString(*f.Description) > maxLength:
		return rest.BadRequest("description: at most %d characters are allowed", maxLength)
	}
	return nil
}

func (f TypeFields) checkNotReserved(format cairn.Format) error {
	if format == cairn.FormatBlock && f.Name != nil && *f.Name == cinderDefault {
		return rest.Conflict("name %s: belongs to the built-in type", cinderDefault)
	}
	return nil
}

// CreateType creates a type with OpenStack's extra specs.
func CreateType(r *rest.Request, format cairn.Format, f TypeFields, specs map[string]string) (*pb.ShareType, error) {
	if f.Name == nil {
		return nil, rest.BadRequest("name: is missing")
	}
	if err := cmp.Or(f.validate(), f.checkNotReserved(format)); err != nil {
		return nil, err
	}
	t := &pb.ShareType{Name: NewName(cairn.KindType, *f.Name), DisplayName: f.Name, Format: string(format), Private: f.Public != nil && !bool(*f.Public)}
	if f.Description != nil {
		t.Description = *f.Description
	}
	if *f.Name == builtInName(format) {
		// This brings back a default type that was deleted.
		if _, err := builtInType(r, format); errors.Is(err, cairn.ErrNotFound) {
			t.Name = *f.Name
		} else if err != nil {
			return nil, err
		}
	}
	var err error
	if t.Specs, t.Annotations, err = storedForm(format, specs, nil); err != nil {
		return nil, err
	}
	response, err := r.Types.CreateType(r.Context(), &pb.CreateTypeRequest{Type: t})
	return response.GetType(), err
}

// storedForm returns the real specs and all annotations of a type that has these extra specs.
func storedForm(format cairn.Format, specs, others map[string]string) (settings, annotations map[string]string, _ error) {
	const maxKey, maxValue = 255 - len(specPrefix), 255
	annotations = map[string]string{}
	maps.Copy(annotations, others)
	maps.DeleteFunc(annotations, func(key, _ string) bool { return key == filterKey || strings.HasPrefix(key, specPrefix) })
	for key, value := range specs {
		if key == "" || len(key) > maxKey || utf8.RuneCountInString(value) > maxValue && key != filterSpec {
			return nil, nil, rest.BadRequest("extra spec %.60q: want a key of 1 to %d bytes and a value of up to %d characters", key, maxKey, maxValue)
		}
		annotations[specPrefix+key] = value
	}
	settings = translateSpecs(format, WithPrefix(annotations, specPrefix), annotations)
	if filter := settings[filterSpec]; filter != "" {
		annotations[filterKey] = filter
	}
	return settings, annotations, nil
}

// UpdateTypeFields changes the name, description or privacy of a type.
func UpdateTypeFields(r *rest.Request, format cairn.Format, id string, f TypeFields) (*pb.ShareType, error) {
	if f == (TypeFields{}) {
		return nil, rest.BadRequest("body: want a name, a description or is_public")
	}
	if err := f.validate(); err != nil {
		return nil, err
	}
	return UpdateType(r, format, id, func(t *pb.ShareType, request *pb.UpdateTypeRequest) error {
		if err := f.checkNotReserved(format); err != nil && !IsBuiltInType(t) {
			return err
		}
		request.DisplayName, request.Description = f.Name, f.Description
		if f.Public != nil {
			request.Private = new(!bool(*f.Public))
		}
		return nil
	})
}

// UpdateType sends the request that fill completes. It calls fill again if another request changed
// the type first.
func UpdateType(r *rest.Request, format cairn.Format, id string, fill func(*pb.ShareType, *pb.UpdateTypeRequest) error) (*pb.ShareType, error) {
	for {
		t, err := GetType(r, format, id)
		if err != nil {
			return nil, err
		}
		request := &pb.UpdateTypeRequest{Type: t.GetId(), Version: t.GetVersion()}
		if err := fill(t, request); err != nil {
			return nil, err
		}
		if response, err := r.Types.UpdateType(r.Context(), request); !errors.Is(err, cairn.ErrStale) {
			return response.GetType(), err
		}
	}
}

// TypeEdit is a pending change of what a type's real specs are derived from.
type TypeEdit struct {
	Specs       map[string]string // as ExtraSpecs returns them
	Annotations map[string]string
	// RequireUnused fails the change if a share has the type. DryRun only validates it.
	RequireUnused, DryRun bool
}

// EditType changes the extra specs or annotations of a type, and its real specs with them.
func EditType(r *rest.Request, format cairn.Format, id string, change func(*TypeEdit) error) error {
	_, err := UpdateType(r, format, id, func(t *pb.ShareType, request *pb.UpdateTypeRequest) (err error) {
		edit := TypeEdit{Specs: ExtraSpecs(t), Annotations: WithPrefix(t.GetAnnotations(), "")}
		if err := change(&edit); err != nil {
			return err
		}
		if edit.DryRun {
			request.Mutation = &pb.Mutation{DryRun: true}
		}
		request.RequireUnused = edit.RequireUnused
		request.RemoveSpecs, request.RemoveAnnotations = slices.Sorted(maps.Keys(t.GetSpecs())), slices.Sorted(maps.Keys(t.GetAnnotations()))
		// Keep the specs of drivers that this package does not know.
		request.RemoveSpecs = slices.DeleteFunc(request.RemoveSpecs, func(key string) bool {
			return strings.Contains(key, ":") && !isSetting(key) && edit.Specs[key] == t.GetSpecs()[key]
		})
		request.SetSpecs, request.SetAnnotations, err = storedForm(format, edit.Specs, edit.Annotations)
		return err
	})
	return err
}

// DeleteType deletes a type that no share has.
func DeleteType(r *rest.Request, t *pb.ShareType) error {
	_, err := r.Types.DeleteType(r.Context(), &pb.DeleteTypeRequest{Name: t.GetId()})
	return err
}
