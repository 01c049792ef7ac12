package manila

import (
	"cmp"
	"errors"
	"net/http"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const serverAction = "POST /share-servers/{server}/action"

func serverRoutes() []rest.Route {
	return append(serverMigrationRoutes(),
		rest.Route{Pattern: "GET /share-servers", Admin: true, Handle: listServers},
		rest.Route{Pattern: "POST /share-servers/manage", Since: 49, Admin: true, Handle: manageServer},
		rest.Route{Pattern: "GET /share-servers/{server}", Admin: true, Handle: rest.With("server", findServerView, showServer)},
		rest.Route{Pattern: "GET /share-servers/{server}/details", Admin: true, Handle: rest.With("server", findServerView, showServerDetails)},
		rest.Route{Pattern: "DELETE /share-servers/{server}", Admin: true, Handle: deleteServer},
		rest.Route{Pattern: serverAction, Action: "unmanage", Since: 49, Admin: true, Handle: unmanageServer},
		rest.Route{Pattern: serverAction, Action: "reset_status", Since: 49, Admin: true, Handle: rest.With("server", findServer, resetServerStatus)},
	)
}

func findServer(r *rest.Request, id string) (*pb.ShareServer, error) {
	if !resource.IsID(id) {
		return nil, rest.NotFound("share server %.60q: %w", id, cairn.ErrNotFound)
	}
	response, err := r.Servers.GetShareServer(r.Context(), &pb.GetShareServerRequest{Server: id})
	return response.GetServer(), err
}

func findServers(r *rest.Request, request *pb.ListShareServersRequest) ([]*pb.ShareServer, error) {
	return rest.AllPages(func(token string) (*pb.ListShareServersResponse, error) {
		request.PageToken = token
		return r.Servers.ListShareServers(r.Context(), request)
	}, (*pb.ListShareServersResponse).GetServers)
}

// findServersIn returns the servers of a subnet, or of the whole network if subnet is "".
func findServersIn(r *rest.Request, n *pb.ShareNetwork, subnet string) ([]*pb.ShareServer, error) {
	if len(n.GetServerIds()) == 0 {
		return nil, nil
	}
	servers, err := findServers(r, &pb.ListShareServersRequest{Project: n.GetProject(), Network: n.GetId()})
	return slices.DeleteFunc(servers, func(s *pb.ShareServer) bool { return subnet != "" && s.GetSubnetId() != subnet }), err
}

func serverStatusDisplay(s *pb.ShareServer) resource.Display {
	status := s.GetStatus()
	switch {
	case isServerMigrating(s):
		status = "server_migrating"
	case status == string(cairn.ServerStarting):
		status = "creating"
	case status == string(cairn.ServerUpdating):
		status = "network_change"
	}
	return resource.Display{Field: "status", Real: status, Basis: s.GetMove().GetId()}
}

// serverStatus returns the status that clients see, which an administrator may have reset.
func serverStatus(s *pb.ShareServer) string { return serverStatusDisplay(s).Value(s.GetAnnotations()) }

// checkServerStatus returns an error with the HTTP status code unless the server displays one of
// the allowed statuses.
func checkServerStatus(s *pb.ShareServer, code int, allowed ...string) error {
	if status := serverStatus(s); !slices.Contains(allowed, status) {
		return rest.Errorf(code, "share server %s: has the status %.40q, but must be %s", s.GetId(), status, strings.Join(allowed, " or "))
	}
	return nil
}

type serverView struct {
	ID                   string        `json:"id"`
	Project              string        `json:"project_id"`
	Status               string        `json:"status"`
	Host                 string        `json:"host"`
	Network              string        `json:"share_network_id"`
	NetworkName          string        `json:"share_network_name"`
	CreatedAt            rest.Time     `json:"created_at"`
	UpdatedAt            rest.Time     `json:"updated_at"`
	AutoDeletable        bool          `json:"is_auto_deletable" since:"49"`
	Identifier           string        `json:"identifier" since:"49"`
	Subnet               rest.Nullable `json:"share_network_subnet_id" since:"51" before:"70"`
	TaskState            rest.Nullable `json:"task_state" since:"57"`
	Source               rest.Nullable `json:"source_share_server_id" since:"57"`
	CanUpdateServices    bool          `json:"security_service_update_support" since:"63"`
	Subnets              []string      `json:"share_network_subnet_ids" since:"70"`
	CanUpdateAllocations bool          `json:"network_allocation_update_support" since:"70"`
	details              map[string]string
}

// serverNames has the names that the views of servers refer to.
type serverNames struct {
	networks map[string]string // by ID
	hosts    map[string]string // by node
}

// findServerNames looks up the names for the servers of a project. A server uses all pools of its
// node, and shows the first as its back end.
func findServerNames(r *rest.Request, project string) (serverNames, error) {
	names := serverNames{map[string]string{}, map[string]string{}}
	networks, err := findShareNetworks(r, project)
	if err != nil {
		return names, err
	}
	for _, n := range networks {
		names.networks[n.GetId()] = string(networkName(n))
	}
	pools, err := resource.ListPools(r, cairn.FormatFiles)
	for _, p := range slices.Backward(pools) {
		names.hosts[p.GetNode()] = resource.Backend(p.GetNode(), resource.PoolName(p))
	}
	return names, err
}

func (names serverNames) host(node string) string { return cmp.Or(names.hosts[node], node) }

func (names serverNames) view(s *pb.ShareServer) serverView {
	v := serverView{
		ID: s.GetId(), Project: s.GetProject(), Status: serverStatus(s), Host: names.host(s.GetNode()), Network: s.GetNetworkId(),
		NetworkName: cmp.Or(names.networks[s.GetNetworkId()], s.GetNetworkId()), CreatedAt: rest.TimeOf(s.GetCreatedAt()),
		UpdatedAt: rest.TimeOf(cmp.Or(s.GetMove().GetEndedAt(), s.GetMove().GetStartedAt())), AutoDeletable: !s.GetManaged(), Identifier: serverIdentifier(s),
		Subnet: rest.Nullable(s.GetSubnetId()), Subnets: []string{s.GetSubnetId()}, TaskState: rest.Nullable(serverTaskState(s)), CanUpdateServices: true,
		details: map[string]string{"name": s.GetName(), "node": s.GetNode(), "addresses": strings.Join(s.GetAddresses(), ",")},
	}
	for key, value := range map[string]string{"dns_name": s.GetDnsName(), "fault": s.GetFault().GetMessage(), "migration_fault": s.GetMove().GetFault().GetMessage()} {
		if value != "" {
			v.details[key] = value
		}
	}
	return v
}

// findServerViews returns the servers of all projects, the destinations of their migrations, and
// the failed adoptions.
func findServerViews(r *rest.Request) (views []serverView, _ error) {
	servers, err := findServers(r, &pb.ListShareServersRequest{Project: rest.AllProjects})
	if err != nil {
		return nil, err
	}
	names, err := findServerNames(r, rest.AllProjects)
	if err != nil {
		return nil, err
	}
	for _, s := range servers {
		if views = append(views, names.view(s)); isServerMigrating(s) {
			views = append(views, names.destinationView(s))
		}
	}
	failed, err := failedServers.List(r, rest.AllProjects)
	for _, d := range failed {
		views = append(views, names.failedView(d))
	}
	return views, err
}

func findServerView(r *rest.Request, id string) (serverView, error) {
	s, missing := findServer(r, id)
	if missing == nil {
		names, err := findServerNames(r, s.GetProject())
		return names.view(s), err
	}
	if !errors.Is(missing, cairn.ErrNotFound) {
		return serverView{}, missing
	}
	views, err := findServerViews(r)
	if i := slices.IndexFunc(views, func(v serverView) bool { return v.ID == id }); i >= 0 {
		return views[i], err
	}
	return serverView{}, cmp.Or(err, missing)
}

func listServers(r *rest.Request) (rest.Response, error) {
	views, err := findServerViews(r)
	if err != nil {
		return rest.Response{}, err
	}
	list := rest.List{Name: "share_servers", Filters: []string{
		"id", "project_id", "status", "host", "share_network_id", "share_network_name", "share_network_subnet_id", "identifier", "is_auto_deletable",
		"task_state", "source_share_server_id", "security_service_update_support", "network_allocation_update_support",
	}}
	if hasUnknownFilter(r, append([]string{"share_network"}, list.Filters...)...) {
		views = nil
	}
	if network := r.Query.Get("share_network"); network != "" {
		views = slices.DeleteFunc(views, func(v serverView) bool { return v.Network != network && v.NetworkName != network })
	}
	return rest.Respond(r, list, views)
}

func replyWithServer(status int, v serverView) (rest.Response, error) {
	return rest.Reply(status, "share_server", struct {
		serverView
		Details map[string]string `json:"backend_details"`
	}{v, v.details})
}

func showServer(_ *rest.Request, v serverView) (rest.Response, error) {
	return replyWithServer(http.StatusOK, v)
}

func showServerDetails(_ *rest.Request, v serverView) (rest.Response, error) {
	return rest.OK("details", v.details)
}

func resetServerStatus(r *rest.Request, s *pb.ShareServer) (rest.Response, error) {
	return rest.Empty(http.StatusAccepted, resource.ResetStatus(r, s.GetId(), serverStatusDisplay(s),
		"active", "error", "deleting", "creating", "manage_starting", "unmanage_starting", "manage_error", "unmanage_error", "inactive",
		"server_migrating", "server_migrating_to", "network_change"))
}
