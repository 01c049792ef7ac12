package cinder

import (
	"cmp"
	"encoding/json"
	"net/http"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func quotaRoutes() []rest.Route {
	return []rest.Route{
		{Pattern: "GET /limits", Handle: showLimits},
		{Pattern: "GET /os-quota-sets/{project}", Handle: showQuotas},
		{Pattern: "GET /os-quota-sets/{project}/defaults", Handle: showProjectDefaults},
		{Pattern: "PUT /os-quota-sets/{project}", Admin: true, Handle: updateQuotas},
		{Pattern: "DELETE /os-quota-sets/{project}", Admin: true, Handle: resetQuotas},
		{Pattern: "GET /os-quota-class-sets/{key}", Admin: true, Handle: showQuotaClass},
		{Pattern: "PUT /os-quota-class-sets/{key}", Admin: true, Handle: updateQuotaClass},
	}
}

// quotaKeys returns the keys of a project, and those of the given types.
func quotaKeys(types []*pb.ShareType) []resource.QuotaKey {
	keys := []resource.QuotaKey{
		{Name: "volumes", Resource: cairn.QuotaVolumes},
		{Name: "gigabytes", Resource: cairn.QuotaVolumeTotalSize, Cap: cairn.QuotaVolumeSize},
		{Name: "snapshots", Resource: cairn.QuotaVolumeSnapshots},
		{Name: "per_volume_gigabytes", Resource: cairn.QuotaMaxVolumeSize},
		{Name: "groups", Resource: cairn.QuotaVolumeGroups},
		{Name: "backups", Resource: cairn.QuotaDocuments + resource.BackupKind},
		{Name: "backup_gigabytes", Resource: cairn.QuotaDocumentSize + resource.BackupKind},
	}
	const keysWithType = 3
	for _, t := range types {
		for _, key := range keys[:keysWithType] {
			key.Name, key.TypeID = key.Name+"_"+resource.TypeName(t), t.GetId()
			keys = append(keys, key)
		}
	}
	return keys
}

// respondQuotas returns a quota set, after applying the request's body if "set" is not nil.
func respondQuotas(r *rest.Request, name, id string, q resource.Quotas, set *pb.SetLimitsRequest, usage bool) (rest.Response, error) {
	types, err := resource.ListTypes(r, cairn.FormatBlock)
	if err != nil {
		return rest.Response{}, err
	}
	keys, view := quotaKeys(types), rest.Object{}
	if set == nil {
		view["id"] = id
	} else {
		var body map[string]json.RawMessage
		if err := r.DecodeKey(name, &body); err != nil {
			return rest.Response{}, err
		}
		if q, err = q.Set(r, set, keys, body); err != nil {
			return rest.Response{}, err
		}
	}
	for _, key := range keys {
		value := q.Value(key)
		if view[key.Name] = value.Limit; usage {
			view[key.Name] = value
		}
	}
	return rest.OK(name, view)
}

func showQuotas(r *rest.Request) (rest.Response, error) {
	usage, err := r.QueryBool("usage")
	if err != nil {
		return rest.Response{}, err
	}
	q, err := resource.GetQuotas(r, r.Param("project"), "")
	if err != nil {
		return rest.Response{}, err
	}
	return respondQuotas(r, "quota_set", r.Param("project"), q, nil, usage)
}

func showProjectDefaults(r *rest.Request) (rest.Response, error) {
	if !r.Caller.Admin && r.Param("project") != r.Caller.Project {
		return rest.Response{}, rest.Forbidden("project %.80q: is not the project of the token", r.Param("project"))
	}
	q, err := resource.GetDefaultQuotas(r)
	if err != nil {
		return rest.Response{}, err
	}
	return respondQuotas(r, "quota_set", r.Param("project"), q, nil, false)
}

func updateQuotas(r *rest.Request) (rest.Response, error) {
	q, err := resource.GetQuotas(r, r.Param("project"), "")
	if err != nil {
		return rest.Response{}, err
	}
	return respondQuotas(r, "quota_set", "", q, &pb.SetLimitsRequest{RejectBelowUsage: true}, false)
}

func resetQuotas(r *rest.Request) (rest.Response, error) {
	q, err := resource.GetQuotas(r, r.Param("project"), "")
	if err != nil {
		return rest.Response{}, err
	}
	return rest.Empty(http.StatusOK, q.Reset(r, quotaKeys(nil), func(user, _ string) bool { return user == "" }))
}

func showQuotaClass(r *rest.Request) (rest.Response, error) {
	q, err := resource.GetDefaultQuotas(r)
	if err != nil {
		return rest.Response{}, err
	}
	return respondQuotas(r, "quota_class_set", r.Param("key"), q, nil, false)
}

func updateQuotaClass(r *rest.Request) (rest.Response, error) {
	if err := resource.CheckQuotaClass(r.Param("key")); err != nil {
		return rest.Response{}, err
	}
	q, err := resource.GetDefaultQuotas(r)
	if err != nil {
		return rest.Response{}, err
	}
	return respondQuotas(r, "quota_class_set", "", q, &pb.SetLimitsRequest{}, false)
}

func showLimits(r *rest.Request) (rest.Response, error) {
	project := r.Caller.Project
	if r.Caller.Admin && r.Version >= 39 {
		project = cmp.Or(r.Query.Get("project_id"), r.Query.Get("tenant_id"), project)
	}
	q, err := resource.GetQuotas(r, project, "")
	if err != nil {
		return rest.Response{}, err
	}
	names := map[string][2]string{
		"volumes":          {"maxTotalVolumes", "totalVolumesUsed"},
		"gigabytes":        {"maxTotalVolumeGigabytes", "totalGigabytesUsed"},
		"snapshots":        {"maxTotalSnapshots", "totalSnapshotsUsed"},
		"backups":          {"maxTotalBackups", "totalBackupsUsed"},
		"backup_gigabytes": {"maxTotalBackupGigabytes", "totalBackupGigabytesUsed"},
	}
	absolute := rest.Object{}
	for _, key := range quotaKeys(nil) {
		if name, ok := names[key.Name]; ok {
			value := q.Value(key)
			absolute[name[0]], absolute[name[1]] = value.Limit, value.InUse
		}
	}
	return rest.OK("limits", rest.Object{"rate": []any{}, "absolute": absolute})
}
