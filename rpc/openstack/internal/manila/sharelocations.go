package manila

import (
	"errors"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
)

func shareLocationRoutes() []rest.Route {
	return []rest.Route{
		{Pattern: "GET /shares/{share}/export_locations", Since: 9, Handle: serveShareLocations(findShareLocations)},
		{Pattern: "GET /shares/{share}/export_locations/{location}", Since: 9, Handle: serveShareLocations(findShareLocations)},
		{Pattern: "GET /share_instances/{replica}/export_locations", Since: 9, Admin: true, Handle: serveShareLocations(findInstanceLocations)},
		{Pattern: "GET /share_instances/{replica}/export_locations/{location}", Since: 9, Admin: true, Handle: serveShareLocations(findInstanceLocations)},
	}
}

type shareLocationView struct {
	ID        string    `json:"id"`
	Path      string    `json:"path"`
	Preferred bool      `json:"preferred" since:"14"`
	Instance  string    `json:"share_instance_id" admin:"true"`
	AdminOnly bool      `json:"is_admin_only" admin:"true"`
	CreatedAt rest.Time `json:"created_at,omitempty"`
	UpdatedAt rest.Time `json:"updated_at,omitempty"`
}

func (i shareInstance) locationViews() (views []shareLocationView) {
	for _, l := range i.locations() {
		at := rest.TimeOf(i.GetCreatedAt())
		views = append(views, shareLocationView{ID: l.GetId(), Path: exportPath(l.GetUrl()), Preferred: l.GetPreferred(), Instance: i.GetId(), CreatedAt: at, UpdatedAt: at})
	}
	return views
}

func findShareLocations(r *rest.Request) (views []shareLocationView, _ error) {
	id := r.Param("share")
	s, err := findVisibleShare(r, id)
	// Manila responds with 403 for another project's share. An unused ID gets the same response, so
	// that the status reveals nothing.
	if errors.Is(err, cairn.ErrNotFound) && resource.IsID(id) && !r.Caller.Admin {
		return nil, rest.Forbidden("share %s: is not a share of this project", id)
	}
	for _, i := range instancesOfShare(s) {
		if i.isActive() || (isActiveMirror(i.Replica) || r.Version < 47) && !i.isMoveTarget() {
			views = append(views, i.locationViews()...)
		}
	}
	return views, err
}

func findInstanceLocations(r *rest.Request) ([]shareLocationView, error) {
	i, err := findShareInstance(r)
	return i.locationViews(), err
}

// serveShareLocations responds with the location that the path names, or else with all of them.
func serveShareLocations(find func(*rest.Request) ([]shareLocationView, error)) rest.Handler {
	return func(r *rest.Request) (rest.Response, error) {
		views, err := find(r)
		if err != nil {
			return rest.Response{}, err
		}
		id := r.Param("location")
		for i, v := range views {
			if id != "" && v.ID == id {
				return rest.OK("export_location", v)
			}
			views[i].CreatedAt, views[i].UpdatedAt = "", ""
		}
		if id != "" {
			return rest.Response{}, rest.NotFound("export location %.60q: %w", id, cairn.ErrNotFound)
		}
		return rest.OK("export_locations", views)
	}
}
