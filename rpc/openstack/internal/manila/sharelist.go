package manila

import (
	"encoding/json"
	"slices"
	"strings"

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
	metadata, err := queryDictionary(r, "metadata")
	if err != nil {
		return nil, err
	}
	specs, err := queryDictionary(r, "extra_specs")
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
	views := make([]shareView, 0, len(shares))
	for _, s := range shares {
		t := types[s.GetTypeId()]
		if containsEntries(s.GetMetadata(), metadata, false) && containsEntries(t.GetSpecs(), specs, true) && matchesLocationFilter(r, s.GetLocations()) {
			views = append(views, newShareView(r, s, t))
		}
	}
	return views, nil
}

// listVisibleShares lists either the existing shares or the soft-deleted ones, as the query selects.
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

func containsEntries(all, wanted map[string]string, ignoreCase bool) bool {
	for key, want := range wanted {
		if has, ok := all[key]; !ok || has != want && !(ignoreCase && strings.EqualFold(has, want)) {
			return false
		}
	}
	return true
}

// queryDictionary parses a filter that is a JSON object, or a dictionary as Python prints it.
func queryDictionary(r *rest.Request, name string) (map[string]string, error) {
	if !r.Query.Has(name) {
		return nil, nil
	}
	var entries map[string]rest.Text
	if err := json.Unmarshal(doubleQuoted(r.Query.Get(name)), &entries); err != nil {
		return nil, rest.BadRequest("%s: want a dictionary such as {'key': 'value'}", name)
	}
	return resource.TextMap(entries), nil
}

// doubleQuoted converts the strings and booleans of a Python literal to JSON.
func doubleQuoted(text string) (out []byte) {
	var quote byte
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case quote == 0 && (c == '\'' || c == '"'):
			quote, out = c, append(out, '"')
		case quote == 0 && (c == 'T' || c == 'F'):
			out = append(out, c+'a'-'A')
		case quote == 0:
			out = append(out, c)
		case c == quote:
			quote, out = 0, append(out, '"')
		case strings.HasPrefix(text[i:], `\'`):
			i, out = i+1, append(out, '\'')
		case c == '\\' && i+1 < len(text):
			i, out = i+1, append(out, c, text[i+1])
		case c == '"':
			out = append(out, '\\', c)
		default:
			out = append(out, c)
		}
	}
	return out
}
