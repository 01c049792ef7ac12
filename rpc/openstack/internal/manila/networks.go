package manila

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// networkCreatedKey holds the creation time that a client chose, as Manila allows.
const networkCreatedKey = "openstack/created-at"

func networkRoutes() []rest.Route {
	const action = "POST /share-networks/{network}/action"
	return []rest.Route{
		{Pattern: "POST /share-networks", Handle: createNetwork},
		{Pattern: "GET /share-networks", Handle: listNetworks([]string{"id", "name"})},
		{Pattern: "GET /share-networks/detail", Handle: listNetworks(nil)},
		{Pattern: "GET /share-networks/{network}", Handle: withNetwork(showNetwork)},
		{Pattern: "PUT /share-networks/{network}", Handle: withNetwork(updateNetwork)},
		{Pattern: "DELETE /share-networks/{network}", Handle: withNetwork(deleteNetwork)},
		{Pattern: action, Action: "reset_status", Since: 63, Admin: true, Handle: withNetwork(resetNetworkStatus)},
		{Pattern: action, Action: "add_security_service", Handle: withNetwork(associateSecurityService)},
		{Pattern: action, Action: "update_security_service", Since: 63, Handle: withNetwork(associateSecurityService)},
		{Pattern: action, Action: "remove_security_service", Handle: withNetwork(dissociateSecurityService)},
		{Pattern: action, Action: "add_security_service_check", Since: 63, Handle: withNetwork(checkSecurityServiceAssociation)},
		{Pattern: action, Action: "update_security_service_check", Since: 63, Handle: withNetwork(checkSecurityServiceAssociation)},
		{Pattern: action, Action: "share_network_subnet_create_check", Since: 70, Handle: withNetwork(checkNewSubnet)},

		{Pattern: "POST /share-networks/{network}/subnets", Since: 51, Handle: withNetwork(createSubnet)},
		{Pattern: "GET /share-networks/{network}/subnets", Since: 51, Handle: withNetwork(listSubnets)},
		{Pattern: "GET /share-networks/{network}/subnets/{subnet}", Since: 51, Handle: withNetwork(showSubnet)},
		{Pattern: "DELETE /share-networks/{network}/subnets/{subnet}", Since: 51, Handle: withNetwork(deleteSubnet)},
	}
}

// findShareNetwork returns a share network that the caller can see.
func findShareNetwork(r *rest.Request, id string) (*pb.ShareNetwork, error) {
	if !resource.IsID(id) {
		return nil, rest.NotFound("share network %.60q: %w", id, cairn.ErrNotFound)
	}
	response, err := r.Networks.GetShareNetwork(r.Context(), &pb.GetShareNetworkRequest{Network: id})
	return response.GetNetwork(), err
}

// findReferencedNetwork is like findShareNetwork, for the routes that report an unknown network in
// their body with the status 400.
func findReferencedNetwork(r *rest.Request, id string) (*pb.ShareNetwork, error) {
	n, err := findShareNetwork(r, id)
	return n, rest.Remap(err, http.StatusNotFound, http.StatusBadRequest)
}

func withNetwork(handle func(*rest.Request, *pb.ShareNetwork) (rest.Response, error)) rest.Handler {
	return rest.With("network", findShareNetwork, handle)
}

func findShareNetworks(r *rest.Request, project string) ([]*pb.ShareNetwork, error) {
	return rest.AllPages(func(token string) (*pb.ListShareNetworksResponse, error) {
		return r.Networks.ListShareNetworks(r.Context(), &pb.ListShareNetworksRequest{Project: project, PageToken: token})
	}, (*pb.ListShareNetworksResponse).GetNetworks)
}

func networkStatus(n *pb.ShareNetwork) resource.Display {
	if status := n.GetStatus(); status == "active" || status == "error" {
		return resource.Display{Field: "status", Real: status}
	}
	return resource.Display{Field: "status", Real: "network_change"}
}

// checkNetworkNotReset rejects the use of a network that an administrator has taken out of service.
// A real error does not count, because users repair it by changing the network.
func checkNetworkNotReset(n *pb.ShareNetwork) error {
	display := networkStatus(n)
	if status := display.Value(n.GetAnnotations()); status != "active" && status != display.Real {
		return rest.BadRequest("share network %s: has the status %.40q, not active", n.GetId(), status)
	}
	return nil
}

type networkView struct {
	ID          string        `json:"id"`
	Name        rest.Nullable `json:"name"`
	Description rest.Nullable `json:"description"`
	Project     string        `json:"project_id"`
	CreatedAt   rest.Time     `json:"created_at"`
	UpdatedAt   rest.Time     `json:"updated_at"`

	// Before subnets existed, a network had the fields of its default subnet.
	NovaNet       *string   `json:"nova_net_id" before:"26"`
	NeutronNet    *string   `json:"neutron_net_id" before:"51"`
	NeutronSubnet *string   `json:"neutron_subnet_id" before:"51"`
	NetworkType   *string   `json:"network_type" before:"51"`
	Segmentation  *rest.Int `json:"segmentation_id" before:"51"`
	CIDR          *string   `json:"cidr" before:"51"`
	IPVersion     *rest.Int `json:"ip_version" before:"51"`
	Gateway       *string   `json:"gateway" since:"18" before:"51"`
	MTU           *rest.Int `json:"mtu" since:"20" before:"51"`

	Subnets []subnet `json:"share_network_subnets" since:"51"`
	Status  string   `json:"status" since:"63"`
	// A share server applies other security services, but never gets another subnet.
	CanUpdateServices    bool `json:"security_service_update_support" since:"63"`
	CanUpdateAllocations bool `json:"network_allocation_update_support" since:"70"`
}

func networkName(n *pb.ShareNetwork) rest.Nullable {
	return rest.Nullable(resource.DisplayName(n.GetName(), n.DisplayName))
}

func newNetworkView(n *pb.ShareNetwork) networkView {
	view := networkView{
		ID: n.GetId(), Name: networkName(n), Description: rest.Nullable(n.GetDescription()), Project: n.GetProject(), Subnets: subnetsOf(n),
		CreatedAt: cmp.Or(rest.TimeOf(n.GetAnnotations()[networkCreatedKey]), rest.TimeOf(n.GetCreatedAt())), UpdatedAt: rest.TimeOf(n.GetUpdatedAt()),
		Status: networkStatus(n).Value(n.GetAnnotations()), CanUpdateServices: true, CanUpdateAllocations: len(n.GetServerIds()) == 0,
	}
	for _, s := range slices.Backward(subnetsIn(n, "")) {
		view.NeutronNet, view.NeutronSubnet, view.NetworkType, view.Segmentation = s.NeutronNet, s.NeutronSubnet, s.NetworkType, s.Segmentation
		view.CIDR, view.IPVersion, view.Gateway, view.MTU = s.CIDR, s.IPVersion, s.Gateway, s.MTU
	}
	return view
}

func replyWithNetwork(status int, n *pb.ShareNetwork, err error) (rest.Response, error) {
	if err != nil {
		return rest.Response{}, err
	}
	return rest.Reply(status, "share_network", newNetworkView(n))
}

// decodeEntity decodes the object under a key into each target. Fields that the object lacks retain
// their values. Manila reports a missing object with the status 422 in its oldest routes.
func decodeEntity(r *rest.Request, key string, targets ...any) error {
	var entity map[string]json.RawMessage
	if err := r.DecodeKey(key, &entity); err != nil || entity == nil {
		return rest.Errorf(http.StatusUnprocessableEntity, "body: want an object under the key %q", key)
	}
	if _, ok := entity["nova_net_id"]; ok && key == "share_network" {
		return rest.BadRequest("nova_net_id: is not supported; use neutron_net_id")
	}
	for _, target := range targets {
		if err := r.DecodeKey(key, target); err != nil {
			return err
		}
	}
	return nil
}

// checkColumnLengths applies the limit of Manila's text columns. A nil text is valid.
func checkColumnLengths(texts ...*string) error {
	const limit = 255
	for _, text := range texts {
		if text != nil && utf8.RuneCountInString(*text) > limit {
			return rest.BadRequest("value %.20q: has more than %d characters", *text, limit)
		}
	}
	return nil
}

// labels are the name and description in a request for a network or security service.
type labels struct {
	Name        rest.Optional[string] `json:"name"`
	Description rest.Optional[string] `json:"description"`
}

func (l labels) validate() error { return checkColumnLengths(&l.Name.Value, &l.Description.Value) }

func parseCreationTime(text string) (time.Time, error) {
	for _, layout := range []string{time.DateOnly, time.DateTime, "2006-01-02T15:04:05", time.RFC3339} {
		if at, err := time.Parse(layout, text); err == nil {
			return at, nil
		}
	}
	return time.Time{}, rest.BadRequest("created_at %.40q: want a date or a time, such as 2024-01-31T12:00:00", text)
}

func createNetwork(r *rest.Request) (rest.Response, error) {
	var body struct {
		labels
		subnetRecord
		CreatedAt string `json:"created_at"`
	}
	if err := decodeEntity(r, "share_network", &body); err != nil {
		return rest.Response{}, err
	}
	if err := body.labels.validate(); err != nil {
		return rest.Response{}, err
	}
	request := &pb.CreateShareNetworkRequest{
		Project: r.Caller.Project, Name: resource.NewName(cairn.KindShareNetwork, body.Name.Value), DisplayName: &body.Name.Value, Description: body.Description.Value,
	}
	if body.CreatedAt != "" {
		at, err := parseCreationTime(body.CreatedAt)
		if err != nil {
			return rest.Response{}, err
		}
		request.Annotations = map[string]string{networkCreatedKey: at.Format(time.RFC3339Nano)}
	}
	if r.Version < 51 {
		body.Zone = ""
	}
	n, err := body.store(r, "", func(s *pb.Subnet) (*pb.ShareNetwork, error) {
		request.Subnets = []*pb.Subnet{s}
		response, err := r.Networks.CreateShareNetwork(r.Context(), request)
		return response.GetNetwork(), err
	})
	return replyWithNetwork(http.StatusOK, n, err)
}

func showNetwork(_ *rest.Request, n *pb.ShareNetwork) (rest.Response, error) {
	return replyWithNetwork(http.StatusOK, n, nil)
}

func listNetworks(summary []string) rest.Handler {
	return func(r *rest.Request) (rest.Response, error) {
		project, err := r.ListProject()
		if r.Caller.Admin { // Unlike for shares, project_id needs no all_tenants.
			project = cmp.Or(r.Query.Get("project_id"), project)
		}
		since, sinceErr := queryDate(r, "created_since")
		before, beforeErr := queryDate(r, "created_before")
		if err = cmp.Or(err, sinceErr, beforeErr); err != nil {
			return rest.Response{}, err
		}
		all, err := findShareNetworks(r, project)
		if err != nil {
			return rest.Response{}, err
		}
		var views []networkView
		for _, n := range all {
			view, service := newNetworkView(n), r.Query.Get("security_service_id")
			if view.CreatedAt >= since && (before == "" || view.CreatedAt <= before) &&
				(service == "" || hasSecurityService(n, service)) && subnetsMatch(r, view.Subnets) {
				views = append(views, view)
			}
		}
		list := rest.List{Name: "share_networks", Filters: []string{"id", "name", "description", "status"}, Sorts: []string{"id", "name", "created_at"}, Summary: summary}
		if r.Version >= 36 {
			list.Filters = append(list.Filters, "name~", "description~")
		}
		return rest.Respond(r, list, views)
	}
}

// queryDate returns the start of the day that a parameter names, or "" if it is absent.
func queryDate(r *rest.Request, name string) (rest.Time, error) {
	if !r.Query.Has(name) {
		return "", nil
	}
	day, err := time.Parse(time.DateOnly, r.Query.Get(name))
	if err != nil {
		return "", rest.BadRequest("%s %.40q: want a date, such as 2024-01-31", name, r.Query.Get(name))
	}
	return rest.NewTime(day), nil
}

func changeNetwork(r *rest.Request, n *pb.ShareNetwork, request *pb.UpdateShareNetworkRequest) (*pb.ShareNetwork, error) {
	request.Network = n.GetId()
	response, err := r.Networks.UpdateShareNetwork(r.Context(), request)
	return response.GetNetwork(), err
}

func updateNetwork(r *rest.Request, n *pb.ShareNetwork) (rest.Response, error) {
	var body struct {
		labels
		Net    rest.Optional[*string] `json:"neutron_net_id"`
		Subnet rest.Optional[*string] `json:"neutron_subnet_id"`
	}
	if err := decodeEntity(r, "share_network", &body); err != nil {
		return rest.Response{}, err
	}
	request, defaults := &pb.UpdateShareNetworkRequest{DisplayName: body.Name.Pointer(), Description: body.Description.Pointer()}, subnetsIn(n, "")
	hasNeutronIDs := slices.ContainsFunc(defaults, func(s subnet) bool { return s.NeutronNet != nil })
	switch err := body.validate(); {
	case err != nil:
		return rest.Response{}, err
	case body.Net.Value == nil && body.Subnet.Value == nil && !(hasNeutronIDs && (body.Net.Null || body.Subnet.Null)):
		n, err = changeNetwork(r, n, request)
		return replyWithNetwork(http.StatusOK, n, err)
	case len(n.GetServerIds()) > 0:
		return rest.Response{}, rest.Forbidden("share network %s: has share servers, so only its name and description can change", n.GetId())
	case len(defaults) != 1:
		return rest.Response{}, rest.BadRequest("share network %s: has %d subnets without an availability zone; changing the Neutron IDs needs exactly one", n.GetId(), len(defaults))
	}
	// Cairn cannot change a subnet, so replace it by one with the same ID.
	id, record := defaults[0].ID, subnetRecord{}
	if hasNeutronIDs {
		record.subnetFields = defaults[0].subnetFields
	}
	record.NeutronNet, record.NeutronSubnet = *cmp.Or(body.Net.Pointer(), &record.NeutronNet), *cmp.Or(body.Subnet.Pointer(), &record.NeutronSubnet)
	n, err := record.store(r, id, func(s *pb.Subnet) (*pb.ShareNetwork, error) {
		request.RemoveSubnets, request.AddSubnets = []string{id}, []*pb.Subnet{s}
		return changeNetwork(r, n, request)
	})
	return replyWithNetwork(http.StatusOK, n, err)
}

func deleteNetwork(r *rest.Request, n *pb.ShareNetwork) (rest.Response, error) {
	if len(n.GetSubnets()) > 1 {
		return rest.Response{}, rest.Conflict("share network %s: has %d subnets; delete all but one first", n.GetId(), len(n.GetSubnets()))
	}
	if err := checkNetworkHasNoGroups(r, n); err != nil {
		return rest.Response{}, err
	}
	if _, err := findDeletableServers(r, n, ""); err != nil {
		return rest.Response{}, err
	}
	if err := eraseDeletedShares(r, n.GetId(), func(*pb.Share) bool { return true }); err != nil {
		return rest.Response{}, fmt.Errorf("share network %s: %w", n.GetId(), err)
	}
	err := retryWhileInUse(func() error {
		_, err := r.Networks.DeleteShareNetwork(r.Context(), &pb.DeleteShareNetworkRequest{Network: n.GetId()})
		return err
	})
	if err != nil {
		return rest.Response{}, rest.Remap(err, http.StatusBadRequest, http.StatusConflict)
	}
	// Clients delete the security services next, so wait until the servers have released the
	// network. The deletion is accepted even if that takes longer.
	_ = retryWhileInUse(func() error {
		_, err := findShareNetwork(r, n.GetId())
		return cmp.Or(err, cairn.ErrInUse)
	})
	return rest.Empty(http.StatusAccepted, nil)
}

func resetNetworkStatus(r *rest.Request, n *pb.ShareNetwork) (rest.Response, error) {
	return rest.Empty(http.StatusAccepted, resource.ResetStatus(r, n.GetId(), networkStatus(n), "active", "error", "network_change"))
}

// networkCheckView is the result of a check of a change. The state machine decides, not the hosts.
type networkCheckView struct {
	Compatible bool        `json:"compatible"`
	Hosts      rest.Object `json:"hosts_check_result" admin:"true"`
	Operation  rest.Object `json:"requested_operation,omitempty"`
}
