package resource

import (
	"encoding/json"
	"maps"
	"math"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// BackupKind is the kind of document that has a quota.
const BackupKind = "cinder.backup"

// QuotaKey is a key of an OpenStack quota set.
type QuotaKey struct {
	Name     string
	Resource cairn.QuotaResource
	// Cap is a limit that only Cairn has, and that also bounds the resource. Clients see the lower
	// of the two, and setting the key lifts the cap.
	Cap          cairn.QuotaResource
	User, TypeID string // the scope inside the project
}

// QuotaValue is a limit with its usage, in items or GiB. Cairn needs no reservations.
type QuotaValue struct {
	Limit    int64 `json:"limit"`
	InUse    int64 `json:"in_use"`
	Reserved int64 `json:"reserved"`
}

// Quotas holds the limits of a project, or the defaults if the project is "".
type Quotas struct {
	project string
	limits  map[QuotaKey]*pb.Limit // by Resource, User and TypeID
}

func newQuotas(project string, limits []*pb.Limit) Quotas {
	q := Quotas{project, map[QuotaKey]*pb.Limit{}}
	for _, l := range limits {
		q.limits[QuotaKey{Resource: cairn.QuotaResource(l.GetResource()), User: l.GetUser(), TypeID: l.GetTypeId()}] = l
	}
	return q
}

// GetQuotas returns the limits of a project, with the usage of a user, who may be "".
func GetQuotas(r *rest.Request, project, user string) (Quotas, error) {
	if project == "" {
		return Quotas{}, rest.BadRequest("quota: the token has no project")
	}
	response, err := r.Quotas.ListLimits(r.Context(), &pb.ListLimitsRequest{Project: project, User: user, DocumentKinds: []string{BackupKind}})
	return newQuotas(project, response.GetLimits()), err
}

// GetDefaultQuotas returns the defaults, which are OpenStack's quota class "default".
func GetDefaultQuotas(r *rest.Request) (Quotas, error) {
	response, err := r.Quotas.ListLimits(r.Context(), &pb.ListLimitsRequest{Defaults: true})
	return newQuotas("", response.GetLimits()), err
}

// CheckQuotaClass returns an error unless the class is the one that applies to projects.
func CheckQuotaClass(name string) error {
	if name != "default" {
		return rest.BadRequest("quota class %.60q: would apply to no project; only the class default can be changed", name)
	}
	return nil
}

func (q Quotas) find(key QuotaKey, resource cairn.QuotaResource) *pb.Limit {
	if l := q.limits[QuotaKey{Resource: resource, User: key.User, TypeID: key.TypeID}]; l != nil {
		return l
	}
	return &pb.Limit{Limit: cairn.Unlimited}
}

// Value returns the limit and usage of a key. It rounds a limit down and usage up, so that what
// seems to be left can be created.
func (q Quotas) Value(key QuotaKey) QuotaValue {
	l := q.find(key, key.Resource)
	v := QuotaValue{Limit: l.GetLimit(), InUse: l.GetUsed()}
	if c := q.find(key, key.Cap); c.GetLimit() != cairn.Unlimited {
		// The cap counts other things, so convert what it leaves.
		most := max(0, v.InUse+min(c.GetLimit()-c.GetUsed(), math.MaxInt64-v.InUse))
		if v.Limit == cairn.Unlimited || most < v.Limit {
			v.Limit = most
		}
	}
	if key.Resource.IsSize() {
		if v.InUse = GiB(min(v.InUse, math.MaxInt64-gib)); v.Limit != cairn.Unlimited {
			v.Limit /= gib
		}
	}
	return v
}

// IsSet reports whether the key's scope has a limit for it, even if that is "unlimited".
func (q Quotas) IsSet(key QuotaKey) bool {
	return q.find(key, key.Resource).GetOwn() || q.Value(key).Limit != cairn.Unlimited
}

// Set applies the values of a request body, and returns the new limits. The request holds the
// options. Values that are null or empty change nothing.
func (q Quotas) Set(r *rest.Request, request *pb.SetLimitsRequest, keys []QuotaKey, body map[string]json.RawMessage) (Quotas, error) {
	for _, name := range slices.Sorted(maps.Keys(body)) {
		if text := string(body[name]); name == "id" || name == "tenant_id" || name == "force" || text == "null" || text == `""` {
			continue
		}
		i := slices.IndexFunc(keys, func(key QuotaKey) bool { return key.Name == name })
		if i < 0 {
			return q, rest.BadRequest("quota %.300q: does not exist in this scope and microversion", name)
		}
		var n rest.Int
		if err := json.Unmarshal(body[name], &n); err != nil || n < -1 || n > math.MaxInt32 {
			return q, rest.BadRequest("quota %s: want a whole number up to %d, or -1 for no limit", name, math.MaxInt32)
		}
		key, limit := keys[i], int64(n)
		if key.Resource.IsSize() && limit > 0 {
			limit *= gib
		}
		request.Limits = append(request.Limits, &pb.Limit{Resource: string(key.Resource), User: key.User, TypeId: key.TypeID, Limit: limit})
		if q.find(key, key.Cap).GetLimit() != cairn.Unlimited {
			lifted := &pb.Limit{Resource: string(key.Cap), User: key.User, TypeId: key.TypeID, Limit: cairn.Unlimited}
			if key.User != "" || key.TypeID != "" {
				lifted.Limit = cairn.UnsetLimit // "Unlimited" could be rejected as above the project's limit.
			}
			request.Limits = append(request.Limits, lifted)
		}
	}
	if len(request.GetLimits()) == 0 {
		return q, rest.BadRequest("quota: the body sets no limit")
	}
	request.Project, request.Defaults = q.project, q.project == ""
	response, err := r.Quotas.SetLimits(r.Context(), request)
	return newQuotas(q.project, response.GetLimits()), err
}

// Reset removes the project's own limits for the resources of the keys, in the selected scopes.
func (q Quotas) Reset(r *rest.Request, keys []QuotaKey, selects func(user, typeID string) bool) error {
	request := &pb.SetLimitsRequest{Project: q.project}
	for at, l := range q.limits {
		isKey := slices.ContainsFunc(keys, func(key QuotaKey) bool { return key.Resource == at.Resource || key.Cap == at.Resource })
		if l.GetOwn() && isKey && selects(at.User, at.TypeID) {
			request.Limits = append(request.Limits, &pb.Limit{Resource: l.GetResource(), User: at.User, TypeId: at.TypeID, Limit: cairn.UnsetLimit})
		}
	}
	_, err := r.Quotas.SetLimits(r.Context(), request)
	return err
}
