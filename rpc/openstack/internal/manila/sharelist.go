package manila

import (
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func listShares(summary []string) rest.Handler {
	return func(r *rest.Request) (rest.Response, error) {
		views, err := selectShareViews(r)
		if err != nil {
			return rest.Response{}, err
		}
		list := rest.List{
			Name: "shares", Summary: summary, CountSince: 42,
			Filters: []string{"name", "display_name", "status", "share_type_id", "snapshot_id", "share_network_id", "share_group_id", "host", "share_server_id"},
			Sorts: []string{
				"id", "name", "display_name", "display_description", "status", "size", "host", "share_proto", "created_at", "updated_at", "user_id", "project_id", "is_public",
				"availability_zone", "availability_zone_id", "share_type_id", "share_network_id", "snapshot_id", "share_group_id", "task_state", "export_location",
			},
		}
		if r.Version >= 36 {
			list.Filters = append(list.Filters, "description", "display_description", "name~", "description~", "display_name~", "display_description~")
		}
		return rest.Respond(r, list, views)
	}
}

func selectShareViews(r *rest.Request) ([]shareView, error) {
	for _, name := range []string{"host", "share_server_id", "extra_specs"} {
		if r.Query.Has(name) && !r.Caller.Admin {
			return nil, rest.Forbidden("filter %s: needs the role admin", name)
		}
	}
	metadata, err := r.QueryDict("metadata")
	if err != nil {
		return nil, err
	}
	specs, err := r.QueryDict("extra_specs")
	if err != nil {
		return nil, err
	}
	request := &pb.ListSharesRequest{}
	if request.Project, err = r.ListProject(); err != nil {
		return nil, err
	}
	if request.Public, err = r.QueryBool("is_public"); err != nil {
		return nil, err
	}
	shares, err := listVisibleShares(r, request)
	if err != nil {
		return nil, err
	}
	types, err := shareTypes(r)
	if err != nil {
		return nil, err
	}
	if len(specs) > 0 {
		shares = slices.DeleteFunc(shares, func(s *pb.Share) bool { return !containsEntries(resource.ExtraSpecs(types[s.GetTypeId()]), specs) })
	}
	views := make([]shareView, 0, len(shares))
	for _, s := range shares {
		if containsEntries(s.GetMetadata(), metadata) && matchesLocationFilter(r, stableLocations(s, s.GetLocations())) {
			views = append(views, newShareView(r, s, types[s.GetTypeId()]))
		}
	}
	return views, nil
}

// listVisibleShares lists either the existing shares or the soft-deleted ones, as the query
// selects.
func listVisibleShares(r *rest.Request, request *pb.ListSharesRequest) (shares []*pb.Share, err error) {
	if request.Format = string(cairn.FormatFiles); r.Version >= 69 {
		if request.Deleted, err = r.QueryBool("is_soft_deleted"); err != nil {
			return nil, err
		}
	}
	shares, err = resource.ListSharesAndUnplaced(r, request)
	return slices.DeleteFunc(shares, func(s *pb.Share) bool { return isSoftDeleted(s) != request.GetDeleted() }), err
}

func matchesLocationFilter(r *rest.Request, locations []*pb.ExportLocation) bool {
	id, path := r.Query.Get("export_location_id"), r.Query.Get("export_location_path")
	return r.Version < 35 || id == "" && path == "" || slices.ContainsFunc(locations, func(l *pb.ExportLocation) bool {
		return (id == "" || l.GetId() == id) && (path == "" || exportPath(l.GetUrl()) == path)
	})
}

func containsEntries(all, wanted map[string]string) bool {
	for key, want := range wanted {
		if has, ok := all[key]; !ok || has != want {
			return false
		}
	}
	return true
}
