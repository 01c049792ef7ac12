package manila

import "github.com/cairn-storage/cairn/rpc/openstack/internal/rest"

// serverRoutes serves share servers. No back end has any: shares are exported by the nodes.
func serverRoutes() []rest.Route {
	const action = "POST /share-servers/{server}/action"
	routes := []rest.Route{
		{Pattern: "GET /share-servers", Admin: true, Handle: func(*rest.Request) (rest.Response, error) {
			return rest.OK("share_servers", []any{})
		}},
		{Pattern: "POST /share-servers/manage", Since: 49, Admin: true, Handle: func(*rest.Request) (rest.Response, error) {
			return rest.Response{}, rest.BadRequest("share server: cannot be managed, because no back end handles share servers")
		}},
		{Pattern: "GET /share-servers/{server}", Admin: true, Handle: serverNotFound},
		{Pattern: "GET /share-servers/{server}/details", Admin: true, Handle: serverNotFound},
		{Pattern: "DELETE /share-servers/{server}", Admin: true, Handle: serverNotFound},
		{Pattern: action, Action: "reset_status", Since: 49, Admin: true, Handle: serverNotFound},
		{Pattern: action, Action: "unmanage", Since: 49, Admin: true, Handle: serverNotFound},
	}
	for _, name := range []string{"migration_check", "migration_start", "migration_get_progress", "migration_complete", "migration_cancel", "reset_task_state"} {
		routes = append(routes, rest.Route{Pattern: action, Action: name, Since: 57, ExperimentalBefore: rest.Always, Admin: true, Handle: serverNotFound})
	}
	return routes
}

func serverNotFound(r *rest.Request) (rest.Response, error) {
	return rest.Response{}, rest.NotFound("share server %.60q: does not exist; no back end handles share servers", r.Param("server"))
}
