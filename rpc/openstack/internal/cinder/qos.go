package cinder

import (
	"cmp"
	"maps"
	"net/http"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// qosDocuments holds QoS specs, including their consumer. A document belongs to the cluster, and
// its key is the name. An associated type has a copy of the specs, from which its rate limits are
// derived. If a request fails between changing the document and the copies, repeating it updates
// the remaining copies.
const qosDocuments resource.Documents[map[string]string] = "cinder.qos-specs"

type qosDocument = resource.Document[map[string]string]

func qosRoutes() []rest.Route {
	return []rest.Route{
		{Pattern: "GET /qos-specs", Admin: true, Handle: listQoS},
		{Pattern: "POST /qos-specs", Admin: true, Handle: createQoS},
		{Pattern: "GET /qos-specs/{qos}", Admin: true, Handle: showQoS},
		{Pattern: "PUT /qos-specs/{qos}", Admin: true, Handle: setQoSKeys},
		{Pattern: "PUT /qos-specs/{qos}/delete_keys", Admin: true, Handle: deleteQoSKeys},
		{Pattern: "DELETE /qos-specs/{qos}", Admin: true, Handle: deleteQoS},
		{Pattern: "GET /qos-specs/{qos}/associations", Admin: true, Handle: listQoSAssociations},
		{Pattern: "GET /qos-specs/{qos}/associate", Admin: true, Handle: associateQoS},
		{Pattern: "GET /qos-specs/{qos}/disassociate", Admin: true, Handle: disassociateQoS},
		{Pattern: "GET /qos-specs/{qos}/disassociate_all", Admin: true, Handle: disassociateAllQoS},
	}
}

type qosView struct {
	ID        string            `json:"id"`
	Name      string            `json:"name"`
	Consumer  string            `json:"consumer"`
	Specs     map[string]string `json:"specs"`
	CreatedAt rest.Time         `key:"created_at"`
}

func newQoSView(d qosDocument) qosView {
	v := qosView{ID: d.GetId(), Name: d.GetKey(), Consumer: d.Value[cairn.SpecConsumer], Specs: maps.Clone(d.Value), CreatedAt: rest.TimeOf(d.GetCreatedAt())}
	delete(v.Specs, cairn.SpecConsumer)
	return v
}

func qosResponse(r *rest.Request, d qosDocument, err error) (rest.Response, error) {
	if err != nil {
		return rest.Response{}, err
	}
	return rest.Response{Status: http.StatusOK, Body: rest.Object{"qos_specs": newQoSView(d), "links": r.Links("qos-specs", d.GetId())}}, nil
}

// getQoS returns the document that the path names. It ignores those that a member could have
// written.
func getQoS(r *rest.Request) (qosDocument, error) {
	d, err := qosDocuments.Get(r, r.Param("qos"))
	if err == nil && (d.GetProject() != "" || d.Value == nil) {
		err = rest.NotFound("QoS specs %s: %w", d.GetId(), cairn.ErrNotFound)
	}
	return d, err
}

func listQoS(r *rest.Request) (rest.Response, error) {
	docs, err := qosDocuments.List(r, rest.AllProjects)
	if err != nil {
		return rest.Response{}, err
	}
	var views []qosView
	for _, d := range docs {
		if d.GetProject() == "" {
			views = append(views, newQoSView(d))
		}
	}
	keys := []string{"id", "name", "consumer"}
	return rest.Respond(r, rest.List{Name: "qos_specs", Filters: keys, Sorts: append(keys, "created_at")}, views)
}

func showQoS(r *rest.Request) (rest.Response, error) {
	d, err := getQoS(r)
	return qosResponse(r, d, err)
}

func checkQoS(specs map[string]string) error {
	const maxSpecs, maxKey, maxValue = 64, 255 - len(resource.QoSPrefix), 255
	if consumer := specs[cairn.SpecConsumer]; !slices.Contains([]string{cairn.ConsumerFrontEnd, cairn.ConsumerBackEnd, "both"}, consumer) {
		return rest.BadRequest("consumer %.40q: want front-end, back-end or both", consumer)
	}
	if len(specs) > maxSpecs {
		return rest.BadRequest("QoS specs: has %d keys, at most %d are allowed", len(specs), maxSpecs)
	}
	for key, value := range specs {
		if key == "" || len(key) > maxKey || utf8.RuneCountInString(value) > maxValue {
			return rest.BadRequest("QoS spec %.60q: want a key of 1 to %d bytes and a value of up to %d characters", key, maxKey, maxValue)
		}
	}
	return nil
}

func decodeQoS(r *rest.Request) (map[string]string, error) {
	entries, err := resource.DecodeSpecs[rest.Text](r, "qos_specs")
	return resource.TextMap(entries), err
}

func createQoS(r *rest.Request) (rest.Response, error) {
	specs, err := decodeQoS(r)
	if err != nil {
		return rest.Response{}, err
	}
	name := strings.TrimSpace(specs["name"])
	if name == "" || utf8.RuneCountInString(name) > 255 {
		return rest.Response{}, rest.BadRequest("name: want 1 to 255 characters")
	}
	delete(specs, "name")
	specs[cairn.SpecConsumer] = cmp.Or(specs[cairn.SpecConsumer], cairn.ConsumerBackEnd)
	if err := checkQoS(specs); err != nil {
		return rest.Response{}, err
	}
	d, err := qosDocuments.Put(r, &pb.Document{Key: name}, specs)
	return qosResponse(r, d, err)
}

func setQoSKeys(r *rest.Request) (rest.Response, error) {
	set, err := decodeQoS(r)
	if err == nil {
		err = changeQoS(r, func(specs map[string]string) error {
			maps.Copy(specs, set)
			return nil
		})
	}
	return rest.Response{Status: http.StatusOK, Body: rest.Object{"qos_specs": set}}, err
}

func deleteQoSKeys(r *rest.Request) (rest.Response, error) {
	var keys []string
	if err := r.DecodeKey("keys", &keys); err != nil {
		return rest.Response{}, err
	}
	return rest.Empty(http.StatusAccepted, changeQoS(r, func(specs map[string]string) error {
		for _, key := range keys {
			if _, ok := specs[key]; !ok || key == cairn.SpecConsumer {
				return rest.NotFound("QoS spec %.60q: %w", key, cairn.ErrNotFound)
			}
			delete(specs, key)
		}
		return nil
	}))
}

// changeQoS changes the QoS specs of the path, if all of their types allow it, and then the types.
func changeQoS(r *rest.Request, change func(specs map[string]string) error) error {
	types, err := typesOfQoS(r)
	if err != nil {
		return err
	}
	_, err = qosDocuments.Update(r, r.Param("qos"), func(d *qosDocument) error {
		if err := change(d.Value); err != nil {
			return err
		}
		if err := checkQoS(d.Value); err != nil {
			return err
		}
		return editTypesOfQoS(r, types, func(edit *resource.TypeEdit) error {
			edit.DryRun = true
			return copyQoS(edit, *d)
		})
	})
	if err != nil {
		return err
	}
	// List the types again, because one may have been associated with the old specs meanwhile.
	if types, err = typesOfQoS(r); err != nil {
		return err
	}
	return editTypesOfQoS(r, types, func(edit *resource.TypeEdit) error { return copyCurrentQoS(r, edit) })
}

// typesOfQoS returns the types that have the QoS specs of the path, which must exist.
func typesOfQoS(r *rest.Request) ([]*pb.ShareType, error) {
	if _, err := getQoS(r); err != nil {
		return nil, err
	}
	types, err := resource.ListTypes(r, cairn.FormatBlock)
	return slices.DeleteFunc(types, func(t *pb.ShareType) bool { return t.GetAnnotations()[resource.QoSKey] != r.Param("qos") }), err
}

// editTypesOfQoS changes those of the types that still have the QoS specs of the path.
func editTypesOfQoS(r *rest.Request, types []*pb.ShareType, change func(*resource.TypeEdit) error) error {
	for _, t := range types {
		err := resource.EditType(r, cairn.FormatBlock, t.GetId(), func(edit *resource.TypeEdit) error {
			if edit.Annotations[resource.QoSKey] != r.Param("qos") {
				return nil
			}
			return change(edit)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// copyCurrentQoS reads the document after the type, so that the last update of a type has the
// newest specs.
func copyCurrentQoS(r *rest.Request, edit *resource.TypeEdit) error {
	d, err := getQoS(r)
	if err != nil {
		return err
	}
	return copyQoS(edit, d)
}

func copyQoS(edit *resource.TypeEdit, d qosDocument) error {
	_ = removeQoS(edit) // It never fails.
	edit.Annotations[resource.QoSKey] = d.GetId()
	for key, value := range d.Value {
		if d.Value[cairn.SpecConsumer] == cairn.ConsumerBackEnd && !slices.Contains(resource.RateSpecs(), key) {
			return rest.BadRequest("QoS spec %q: the server enforces only %s and %s; with the consumer front-end, the hosts enforce any",
				key, cairn.SpecOperations, cairn.SpecBytes)
		}
		edit.Annotations[resource.QoSPrefix+key] = value
	}
	return nil
}

func removeQoS(edit *resource.TypeEdit) error {
	maps.DeleteFunc(edit.Annotations, func(key, _ string) bool { return key == resource.QoSKey || strings.HasPrefix(key, resource.QoSPrefix) })
	return nil
}

// hostQoS returns the specs that the hosts must enforce for the volumes of a type.
func hostQoS(t *pb.ShareType) map[string]string {
	specs := resource.WithPrefix(t.GetAnnotations(), resource.QoSPrefix)
	if specs[cairn.SpecConsumer] == cairn.ConsumerBackEnd {
		return nil
	}
	delete(specs, cairn.SpecConsumer)
	return specs
}

func deleteQoS(r *rest.Request) (rest.Response, error) {
	force, err := r.QueryBool("force")
	if err != nil {
		return rest.Response{}, err
	}
	types, err := typesOfQoS(r)
	switch {
	case err != nil:
		return rest.Response{}, err
	case len(types) > 0 && !force:
		return rest.Response{}, rest.BadRequest("QoS specs %s: type %q has them; disassociate it first", r.Param("qos"), resource.TypeName(types[0]))
	}
	if err := editTypesOfQoS(r, types, removeQoS); err != nil {
		return rest.Response{}, err
	}
	return rest.Empty(http.StatusAccepted, qosDocuments.Delete(r, r.Param("qos")))
}

func listQoSAssociations(r *rest.Request) (rest.Response, error) {
	types, err := typesOfQoS(r)
	if err != nil {
		return rest.Response{}, err
	}
	var views []rest.Object
	for _, t := range types {
		views = append(views, rest.Object{"association_type": "volume_type", "id": t.GetId(), "name": resource.TypeName(t)})
	}
	return rest.OK("qos_associations", views)
}

// editQueriedType changes the type that the query names.
func editQueriedType(r *rest.Request, change func(*resource.TypeEdit) error) (rest.Response, error) {
	id := r.Query.Get("vol_type_id")
	if id == "" {
		return rest.Response{}, rest.BadRequest("vol_type_id: is missing")
	}
	return rest.Empty(http.StatusAccepted, resource.EditType(r, cairn.FormatBlock, id, change))
}

func associateQoS(r *rest.Request) (rest.Response, error) {
	return editQueriedType(r, func(edit *resource.TypeEdit) error {
		if other := edit.Annotations[resource.QoSKey]; other != "" && other != r.Param("qos") {
			return rest.BadRequest("type: already has the QoS specs %s; disassociate those first", other)
		}
		return copyCurrentQoS(r, edit)
	})
}

func disassociateQoS(r *rest.Request) (rest.Response, error) {
	return editQueriedType(r, func(edit *resource.TypeEdit) error {
		// This needs no document, which may have been deleted while the type was being associated.
		if edit.Annotations[resource.QoSKey] == r.Param("qos") {
			return removeQoS(edit)
		}
		_, err := getQoS(r)
		return err
	})
}

func disassociateAllQoS(r *rest.Request) (rest.Response, error) {
	types, err := typesOfQoS(r)
	if err != nil {
		return rest.Response{}, err
	}
	return rest.Empty(http.StatusAccepted, editTypesOfQoS(r, types, removeQoS))
}
