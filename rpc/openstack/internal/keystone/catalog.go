package keystone

import (
	"slices"
	"strings"

	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
)

// Endpoint is a service in the catalog. It has the same URL on all interfaces.
type Endpoint struct{ Type, Name, URL string }

type catalogEntry struct {
	ID        string         `json:"id"`
	Type      string         `json:"type"`
	Name      string         `json:"name"`
	Endpoints []endpointView `json:"endpoints"`
}

type endpointView struct {
	ID        string `json:"id"`
	Interface string `json:"interface"`
	Region    string `json:"region"`
	RegionID  string `json:"region_id"`
	URL       string `json:"url"`
}

func (id *Identity) catalog(r *rest.Request) (entries []catalogEntry) {
	for _, e := range id.Catalog {
		entry := catalogEntry{ID: resource.DerivedID("service", e.Type), Type: e.Type, Name: e.Name}
		if strings.HasPrefix(e.URL, "/") {
			e.URL = r.BaseURL + e.URL
		}
		for _, name := range []string{"public", "internal", "admin"} {
			entry.Endpoints = append(entry.Endpoints, endpointView{resource.DerivedID("endpoint", e.Type, name), name, id.Region, id.Region, e.URL})
		}
		entries = append(entries, entry)
	}
	return entries
}

// catalogRoutes can only read, because the catalog comes from the node's configuration.
func (id *Identity) catalogRoutes() []rest.Route {
	return slices.Concat(
		[]rest.Route{{Pattern: "GET /auth/catalog", Handle: func(r *rest.Request) (rest.Response, error) { return respondList(r, "catalog", id.catalog(r)) }}},
		fixedRoutes("region", id.regions, "parent_region_id"),
		fixedRoutes("service", id.services, "name", "type"),
		fixedRoutes("endpoint", id.endpoints, "interface", "service_id", "region_id"),
	)
}

func (id *Identity) regions(*rest.Request) []rest.Object {
	return []rest.Object{{"id": id.Region, "description": "", "parent_region_id": nil}}
}

func (id *Identity) services(r *rest.Request) (views []rest.Object) {
	for _, s := range id.catalog(r) {
		views = append(views, rest.Object{"id": s.ID, "type": s.Type, "name": s.Name, "description": "", "enabled": true})
	}
	return views
}

func (id *Identity) endpoints(r *rest.Request) (views []rest.Object) {
	for _, s := range id.catalog(r) {
		for _, e := range s.Endpoints {
			views = append(views, rest.Object{
				"id": e.ID, "service_id": s.ID, "interface": e.Interface, "region": e.Region, "region_id": e.RegionID, "url": e.URL, "enabled": true,
			})
		}
	}
	return views
}

// fixedRoutes returns the routes of a collection that cannot be changed. filters are the fields by
// which a list can select.
func fixedRoutes(kind string, all func(*rest.Request) []rest.Object, filters ...string) []rest.Route {
	collection := kind + "s"
	text := func(view rest.Object, field string) string {
		value, _ := view[field].(string)
		return value
	}
	linked := func(r *rest.Request) []rest.Object {
		views := all(r)
		for _, view := range views {
			view["links"] = linksTo(r, collection, text(view, "id"))
		}
		return views
	}
	list := func(r *rest.Request) (rest.Response, error) {
		return respondList(r, collection, slices.DeleteFunc(linked(r), func(view rest.Object) bool {
			return slices.ContainsFunc(filters, func(field string) bool { return !matches(r, field, text(view, field)) })
		}))
	}
	show := func(r *rest.Request) (rest.Response, error) {
		for _, view := range linked(r) {
			if text(view, "id") == r.Param(kind) {
				return rest.OK(kind, view)
			}
		}
		return rest.Response{}, rest.NotFound("%s %.60q: not found", kind, r.Param(kind))
	}
	create := func(r *rest.Request) (rest.Response, error) {
		var body reference
		if err := r.DecodeKey(kind, &body); err != nil {
			return rest.Response{}, err
		}
		for _, view := range all(r) {
			if body.Name != "" && strings.EqualFold(text(view, "name"), body.Name) {
				return rest.Response{}, rest.Conflict("%s %s: exists", kind, view["name"])
			}
		}
		return rest.Response{}, rest.Forbidden("%s: cannot be created, because Cairn has a fixed set of %s", kind, collection)
	}
	return []rest.Route{
		{Pattern: "GET /" + collection, Handle: list},
		{Pattern: "GET /" + collection + "/{" + kind + "}", Handle: show},
		{Pattern: "POST /" + collection, Admin: true, Handle: create},
	}
}
