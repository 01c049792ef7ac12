package manila

import (
	"net/http"
	"regexp"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
)

func poolRoutes() []rest.Route {
	return []rest.Route{
		{Pattern: "GET /scheduler-stats/pools", Admin: true, Handle: listPools(false)},
		{Pattern: "GET /scheduler-stats/pools/detail", Admin: true, Handle: listPools(true)},
	}
}

type poolView struct {
	Name         string         `json:"name"`
	Host         string         `json:"host"`
	Backend      string         `json:"backend"`
	Pool         string         `json:"pool"`
	Capabilities map[string]any `json:"capabilities,omitempty"`
}

func listPools(detail bool) rest.Handler {
	return func(r *rest.Request) (rest.Response, error) {
		var specs map[string]string
		if name := r.Query.Get("share_type"); name != "" && r.Version >= 23 {
			t, err := resource.FindType(r, cairn.FormatFiles, name)
			if err != nil {
				return rest.Response{}, rest.Remap(err, http.StatusNotFound, http.StatusBadRequest)
			}
			specs = resource.ExtraSpecs(t)
		}
		backends, err := resource.ListSchedulableBackends(r, cairn.FormatFiles)
		if err != nil {
			return rest.Response{}, err
		}
		var views []poolView
		for _, b := range backends {
			p := b.Pool
			name, capabilities := resource.PoolName(p), resource.PoolCapabilities(p, cairn.FormatFiles)
			capabilities[resource.ShareServersSpec] = len(b.Node.GetPhysicalNetworks()) > 0
			v := poolView{Name: resource.Host(p.GetNode(), name), Host: p.GetNode(), Backend: name, Pool: name}
			if detail {
				v.Capabilities = capabilities
			}
			if resource.MatchesSpecs(capabilities, specs) {
				views = append(views, v)
			}
		}
		if views, err = filterPools(r, views); err != nil {
			return rest.Response{}, err
		}
		return rest.OK("pools", views)
	}
}

// filterPools applies the query's regular expressions, which match at the start of a value.
func filterPools(r *rest.Request, views []poolView) ([]poolView, error) {
	for i, key := range []string{"name", "host", "backend", "pool"} {
		pattern, err := regexp.Compile("^(?:" + r.Query.Get(key) + ")")
		if err != nil {
			return nil, rest.BadRequest("%s %.60q: is not a regular expression", key, r.Query.Get(key))
		}
		views = slices.DeleteFunc(views, func(v poolView) bool { return !pattern.MatchString([]string{v.Name, v.Host, v.Backend, v.Pool}[i]) })
	}
	return views, nil
}
