package manila

import (
	"encoding/json"
	"net/http"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func quotaRoutes() []rest.Route {
	routes := []rest.Route{
		{Pattern: "GET /limits", Handle: showLimits},
		{Pattern: "GET /quota-sets/{project}/detail", Since: 25, Handle: showQuotas(true)},
	}
	for _, api := range []struct {
		prefix        string
		since, before rest.Version
	}{{"os-", 0, 7}, {"", 7, 0}} {
		set, class := " /"+api.prefix+"quota-sets/{project}", " /"+api.prefix+"quota-class-sets/{key}"
		for _, route := range []rest.Route{
			{Pattern: "GET" + set, Handle: showQuotas(false)},
			{Pattern: "GET" + set + "/defaults", Handle: showDefaultQuotas("quota_set", "project")},
			{Pattern: "PUT" + set, Admin: true, Handle: updateQuotas},
			{Pattern: "DELETE" + set, Admin: true, Handle: resetQuotas},
			{Pattern: "GET" + class, Admin: true, Handle: showDefaultQuotas("quota_class_set", "key")},
			{Pattern: "PUT" + class, Admin: true, Handle: updateQuotaClass},
		} {
			route.Since, route.Before = api.since, api.before
			routes = append(routes, route)
		}
	}
	return routes
}

// quotaKeys returns the keys that a microversion has for a project, a user or a type.
func quotaKeys(version rest.Version, user, typeID string) (keys []resource.QuotaKey) {
	for _, k := range []struct {
		name          string
		resource, cap cairn.QuotaResource
		since         rest.Version
		hasType       bool
	}{
		{"shares", cairn.QuotaShares, "", 0, true},
		{"gigabytes", cairn.QuotaLogicalSize, cairn.QuotaSize, 0, true},
		{"snapshots", cairn.QuotaSnapshots, "", 0, true},
		{"snapshot_gigabytes", cairn.QuotaSnapshotSize, "", 0, true},
		{"share_networks", cairn.QuotaShareNetworks, "", 0, false},
		{"share_groups", cairn.QuotaGroups, "", 40, false},
		{"share_group_snapshots", cairn.QuotaGroupSnapshots, "", 40, false},
		{"share_replicas", cairn.QuotaReplicas, "", 53, true},
		{"replica_gigabytes", cairn.QuotaReplicaSize, "", 53, true},
		{"per_share_gigabytes", cairn.QuotaMaxShareSize, "", 62, true},
	} {
		if version >= k.since && (k.hasType || typeID == "") {
			keys = append(keys, resource.QuotaKey{Name: k.name, Resource: k.resource, Cap: k.cap, User: user, TypeID: typeID})
		}
	}
	return keys
}

// quotaView returns a quota set. A user or type without a limit shows that of the project.
func quotaView(q resource.Quotas, keys []resource.QuotaKey, detail bool) rest.Object {
	view := rest.Object{}
	for _, key := range keys {
		value := q.Value(key)
		if !q.IsSet(key) {
			key.User, key.TypeID = "", ""
			value.Limit = q.Value(key).Limit
		}
		if view[key.Name] = value.Limit; detail {
			view[key.Name] = value
		}
	}
	return view
}

// quotaScope returns the limits of the request's project, and the user or type in its query.
func quotaScope(r *rest.Request) (q resource.Quotas, user, typeID string, err error) {
	user, typeName := r.Query.Get("user_id"), r.Query.Get("share_type")
	switch {
	case typeName != "" && r.Version < 39:
		return q, "", "", rest.BadRequest("share_type: needs microversion 2.39")
	case typeName != "" && user != "":
		return q, "", "", rest.BadRequest("share_type: cannot be combined with user_id")
	case typeName != "":
		t, err := resource.FindType(r, cairn.FormatFiles, typeName)
		if err != nil {
			return q, "", "", err
		}
		typeID = t.GetId()
	}
	q, err = resource.GetQuotas(r, r.Param("project"), user)
	return q, user, typeID, err
}

func showQuotas(detail bool) rest.Handler {
	return func(r *rest.Request) (rest.Response, error) {
		q, user, typeID, err := quotaScope(r)
		if err != nil {
			return rest.Response{}, err
		}
		view := quotaView(q, quotaKeys(r.Version, user, typeID), detail)
		view["id"] = r.Param("project")
		return rest.OK("quota_set", view)
	}
}

func showDefaultQuotas(name, idParam string) rest.Handler {
	return func(r *rest.Request) (rest.Response, error) {
		q, err := resource.GetDefaultQuotas(r)
		if err != nil {
			return rest.Response{}, err
		}
		view := quotaView(q, quotaKeys(r.Version, "", ""), false)
		view["id"] = r.Param(idParam)
		return rest.OK(name, view)
	}
}

func updateQuotas(r *rest.Request) (rest.Response, error) {
	q, user, typeID, err := quotaScope(r)
	if err != nil {
		return rest.Response{}, err
	}
	var body map[string]json.RawMessage
	var options struct{ Force rest.Bool }
	for _, into := range []any{&body, &options} {
		if err := r.DecodeKey("quota_set", into); err != nil {
			return rest.Response{}, err
		}
	}
	delete(body, "share_type") // Only the query selects the type.
	keys, isChecked := quotaKeys(r.Version, user, typeID), !bool(options.Force)
	if q, err = q.Set(r, &pb.SetLimitsRequest{RejectBelowUsage: isChecked, RejectAboveProject: isChecked}, keys, body); err != nil {
		return rest.Response{}, err
	}
	return rest.OK("quota_set", quotaView(q, keys, false))
}

// resetQuotas removes the limits of a user or type, or all limits of a project.
func resetQuotas(r *rest.Request) (rest.Response, error) {
	q, user, typeID, err := quotaScope(r)
	if err != nil {
		return rest.Response{}, err
	}
	selects := func(u, t string) bool { return user == "" && typeID == "" || u == user && t == typeID }
	return rest.Empty(http.StatusAccepted, q.Reset(r, quotaKeys(rest.Always, "", ""), selects))
}

func updateQuotaClass(r *rest.Request) (rest.Response, error) {
	var body map[string]json.RawMessage
	if err := r.DecodeKey("quota_class_set", &body); err != nil {
		return rest.Response{}, err
	}
	if err := resource.CheckQuotaClass(r.Param("key")); err != nil {
		return rest.Response{}, err
	}
	q, err := resource.GetDefaultQuotas(r)
	if err != nil {
		return rest.Response{}, err
	}
	delete(body, "class_name") // Clients repeat the name in the body.
	if q, err = q.Set(r, &pb.SetLimitsRequest{}, quotaKeys(rest.Always, "", ""), body); err != nil {
		return rest.Response{}, err
	}
	return rest.OK("quota_class_set", quotaView(q, quotaKeys(r.Version, "", ""), false))
}

func showLimits(r *rest.Request) (rest.Response, error) {
	q, err := resource.GetQuotas(r, r.Caller.Project, "")
	if err != nil {
		return rest.Response{}, err
	}
	names := map[string]string{
		"shares": "Shares", "gigabytes": "ShareGigabytes", "snapshots": "ShareSnapshots", "snapshot_gigabytes": "SnapshotGigabytes",
		"share_networks": "ShareNetworks", "share_replicas": "ShareReplicas", "replica_gigabytes": "ReplicaGigabytes",
	}
	if r.Version >= 58 {
		names["share_groups"], names["share_group_snapshots"] = "ShareGroups", "ShareGroupSnapshots"
	}
	absolute := rest.Object{}
	for _, key := range quotaKeys(r.Version, "", "") {
		if name, value := names[key.Name], q.Value(key); name != "" {
			absolute["maxTotal"+name], absolute["total"+name+"Used"] = value.Limit, value.InUse
		}
	}
	return rest.OK("limits", rest.Object{"rate": []any{}, "absolute": absolute})
}

// quotaErrorOfResize reports exceeded gigabytes as 403, as Manila does. Other quotas remain 413.
func quotaErrorOfResize(err error) error {
	_, args := cairn.CauseOf(err)
	if limit := cairn.QuotaResource(args["limit"]); limit == cairn.QuotaReplicaSize || limit == cairn.QuotaMaxShareSize {
		return err
	}
	return rest.Remap(err, http.StatusRequestEntityTooLarge, http.StatusForbidden)
}
