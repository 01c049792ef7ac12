package manila

import (
	"hash/crc32"
	"net/http"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
)

// backendRoutes returns the routes that describe the cluster: services, zones and extensions.
func backendRoutes() []rest.Route {
	return []rest.Route{
		{Pattern: "GET /os-services", Before: 7, Admin: true, Handle: listServices},
		{Pattern: "GET /services", Since: 7, Admin: true, Handle: listServices},
		{Pattern: "PUT /os-services/enable", Before: 7, Admin: true, Handle: switchService(false)},
		{Pattern: "PUT /services/enable", Since: 7, Admin: true, Handle: switchService(false)},
		{Pattern: "PUT /os-services/disable", Before: 7, Admin: true, Handle: switchService(true)},
		{Pattern: "PUT /services/disable", Since: 7, Admin: true, Handle: switchService(true)},
		{Pattern: "GET /os-availability-zone", Before: 7, Handle: listZones},
		{Pattern: "GET /availability-zones", Since: 7, Handle: listZones},
		// Manila has moved all its extensions into the API.
		{Pattern: "GET /extensions", Handle: func(*rest.Request) (rest.Response, error) { return rest.OK("extensions", []any{}) }},
	}
}

type serviceView struct {
	ID int64 `json:"id"`
	resource.ServiceView
}

func listServices(r *rest.Request) (rest.Response, error) {
	services, err := resource.ListServices(r, cairn.FormatFiles)
	if err != nil {
		return rest.Response{}, err
	}
	var views []serviceView
	for _, s := range services {
		v, selected := s.View(), true
		for key, value := range map[string]string{"host": v.Host, "binary": v.Binary, "zone": v.Zone, "state": v.State, "status": v.Status} {
			selected = selected && (!r.Query.Has(key) || r.Query.Get(key) == value)
		}
		if selected {
			// Clients expect a positive 32-bit number that does not change.
			views = append(views, serviceView{int64(crc32.ChecksumIEEE([]byte(s.Host)) >> 1), v})
		}
	}
	return rest.OK("services", views)
}

func switchService(disabled bool) rest.Handler {
	return func(r *rest.Request) (rest.Response, error) {
		var body struct{ Host, Binary string }
		if err := r.Decode(&body); err != nil {
			return rest.Response{}, err
		}
		if body.Host == "" || body.Binary == "" {
			return rest.Response{}, rest.BadRequest("body: want a host and a binary")
		}
		s, err := resource.FindService(r, cairn.FormatFiles, body.Host, body.Binary)
		if err == nil {
			err = s.SetDisabled(r, disabled)
		}
		return rest.Response{Status: http.StatusOK, Body: rest.Object{"host": s.Host, "binary": s.Binary, "disabled": disabled}}, err
	}
}

type zoneView struct {
	ID        string    `json:"id"`
	Name      string    `json:"name"`
	CreatedAt rest.Time `json:"created_at"`
	UpdatedAt rest.Time `json:"updated_at"`
}

func listZones(r *rest.Request) (rest.Response, error) {
	zones, err := resource.ListZones(r)
	if err != nil {
		return rest.Response{}, err
	}
	var views []zoneView
	for _, zone := range zones {
		views = append(views, zoneView{ID: resource.DerivedID("zone", zone.GetName()), Name: zone.GetName()})
	}
	return rest.OK("availability_zones", views)
}
