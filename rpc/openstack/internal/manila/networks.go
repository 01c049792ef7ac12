package manila

import (
	"cmp"
	"encoding/json"
	"net/http"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// networks stores share networks. They are only records: no back end has share servers, so no share
// can use one.
const networks resource.Documents[network] = resource.ShareNetworkKind

// network holds the subnets and associations too, so that each request changes one document.
type network struct {
	networkFields
	Status   string   `json:"status"`
	Subnets  []subnet `json:"subnets"`
	Services []string `json:"security_services"` // IDs; a concurrent deletion can leave an unknown one
	// UpdatedAt differs from that of the document: subnets and associations do not count.
	UpdatedAt rest.Time `json:"updated_at"`
}

// networkFields are the fields that clients set.
type networkFields struct {
	Name        *string `json:"name"`
	Description *string `json:"description"`
	// CreatedAt replaces the time of the request, as in Manila.
	CreatedAt string `json:"created_at,omitempty"`
}

const networkActive = "active"

func networkRoutes() []rest.Route {
	const action = "POST /share-networks/{network}/action"
	return []rest.Route{
		{Pattern: "POST /share-networks", Handle: createNetwork},
		{Pattern: "GET /share-networks", Handle: listNetworks([]string{"id", "name"})},
		{Pattern: "GET /share-networks/detail", Handle: listNetworks(nil)},
		{Pattern: "GET /share-networks/{network}", Handle: showNetwork},
		{Pattern: "PUT /share-networks/{network}", Handle: updateNetwork},
		{Pattern: "DELETE /share-networks/{network}", Handle: deleteNetwork},
		{Pattern: action, Action: "reset_status", Since: 63, Admin: true, Handle: resetNetworkStatus},
		{Pattern: action, Action: "add_security_service", Handle: associateSecurityService},
		{Pattern: action, Action: "update_security_service", Since: 63, Handle: associateSecurityService},
		{Pattern: action, Action: "remove_security_service", Handle: dissociateSecurityService},
		{Pattern: action, Action: "add_security_service_check", Since: 63, Handle: checkSecurityServiceAssociation},
		{Pattern: action, Action: "update_security_service_check", Since: 63, Handle: checkSecurityServiceAssociation},
		{Pattern: action, Action: "share_network_subnet_create_check", Since: 70, Handle: checkNewSubnet},

		{Pattern: "POST /share-networks/{network}/subnets", Since: 51, Handle: createSubnet},
		{Pattern: "GET /share-networks/{network}/subnets", Since: 51, Handle: listSubnets},
		{Pattern: "GET /share-networks/{network}/subnets/{subnet}", Since: 51, Handle: showSubnet},
		{Pattern: "DELETE /share-networks/{network}/subnets/{subnet}", Since: 51, Handle: deleteSubnet},
	}
}

type networkView struct {
	ID          string    `json:"id"`
	Name        *string   `json:"name"`
	Description *string   `json:"description"`
	Project     string    `json:"project_id"`
	CreatedAt   rest.Time `json:"created_at"`
	UpdatedAt   rest.Time `json:"updated_at"`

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
	// These are true unless a share server of the network lacks the feature.
	CanUpdateServices    bool `json:"security_service_update_support" since:"63"`
	CanUpdateAllocations bool `json:"network_allocation_update_support" since:"70"`
}

func newNetworkView(d resource.Document[network]) networkView {
	n := d.Value
	view := networkView{
		ID: d.GetId(), Name: n.Name, Description: n.Description, Project: d.GetProject(), Subnets: n.Subnets, Status: n.Status,
		CreatedAt: cmp.Or(rest.Time(n.CreatedAt), rest.TimeOf(d.GetCreatedAt())), UpdatedAt: n.UpdatedAt,
		CanUpdateServices: true, CanUpdateAllocations: true,
	}
	for _, s := range n.subnetsIn("") {
		view.NeutronNet, view.NeutronSubnet, view.NetworkType, view.Segmentation = s.NeutronNet, s.NeutronSubnet, s.NetworkType, s.Segmentation
		view.CIDR, view.IPVersion, view.Gateway, view.MTU = s.CIDR, s.IPVersion, s.Gateway, s.MTU
	}
	return view
}

func replyWithNetwork(status int, d resource.Document[network], err error) (rest.Response, error) {
	if err != nil {
		return rest.Response{}, err
	}
	return rest.Reply(status, "share_network", newNetworkView(d))
}

// findShareNetwork returns a share network that the caller can see.
func findShareNetwork(r *rest.Request, id string) (resource.Document[network], error) {
	return networks.Get(r, id)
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

// validate checks the fields, and converts CreatedAt to the form of a response.
func (f *networkFields) validate() error {
	if err := checkColumnLengths(f.Name, f.Description); err != nil || f.CreatedAt == "" {
		return err
	}
	for _, layout := range []string{time.DateOnly, time.DateTime, "2006-01-02T15:04:05", time.RFC3339} {
		if at, err := time.Parse(layout, f.CreatedAt); err == nil {
			f.CreatedAt = string(rest.NewTime(at))
			return nil
		}
	}
	return rest.BadRequest("created_at %.40q: want a date or a time, such as 2024-01-31T12:00:00", f.CreatedAt)
}

func createNetwork(r *rest.Request) (rest.Response, error) {
	n, request := network{Status: networkActive}, subnetRequest{}
	if err := decodeEntity(r, "share_network", &n.networkFields, &request); err != nil {
		return rest.Response{}, err
	}
	if r.Version < 51 {
		request.Zone = ""
	}
	first, err := newSubnet(r, request)
	if err = cmp.Or(err, n.validate()); err != nil {
		return rest.Response{}, err
	}
	n.Subnets = []subnet{first}
	d, err := networks.Put(r, &pb.Document{Project: r.Caller.Project}, n)
	return replyWithNetwork(http.StatusOK, d, err)
}

func showNetwork(r *rest.Request) (rest.Response, error) {
	d, err := findShareNetwork(r, r.Param("network"))
	return replyWithNetwork(http.StatusOK, d, err)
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
		all, err := networks.List(r, project)
		if err != nil {
			return rest.Response{}, err
		}
		var views []networkView
		for _, d := range all {
			view, service := newNetworkView(d), r.Query.Get("security_service_id")
			if view.CreatedAt >= since && (before == "" || view.CreatedAt <= before) &&
				(service == "" || slices.Contains(d.Value.Services, service)) && subnetsMatch(r, view.Subnets) {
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

func updateNetwork(r *rest.Request) (rest.Response, error) {
	d, err := networks.Update(r, r.Param("network"), func(d *resource.Document[network]) error {
		d.Value.UpdatedAt = rest.NewTime(time.Now())
		var requested subnetFields
		if err := decodeEntity(r, "share_network", &d.Value.networkFields, &requested); err != nil {
			return err
		}
		if err := d.Value.validate(); err != nil || requested.NeutronNet == nil && requested.NeutronSubnet == nil {
			return err
		}
		defaults := d.Value.subnetsIn("")
		if len(defaults) != 1 {
			return rest.BadRequest("share network %s: has %d subnets without an availability zone; changing the Neutron IDs needs exactly one", d.GetId(), len(defaults))
		}
		defaults[0].UpdatedAt = d.Value.UpdatedAt
		if err := r.DecodeKey("share_network", &defaults[0].subnetFields); err != nil {
			return err
		}
		return defaults[0].validate()
	})
	return replyWithNetwork(http.StatusOK, d, err)
}

func deleteNetwork(r *rest.Request) (rest.Response, error) {
	// A document that cannot be decoded has no subnets to protect, and must be deletable.
	d, err := findShareNetwork(r, r.Param("network"))
	switch {
	case d.Document == nil:
		return rest.Response{}, err
	case len(d.Value.Subnets) > 1:
		return rest.Response{}, rest.Conflict("share network %s: has %d subnets; delete all but one first", d.GetId(), len(d.Value.Subnets))
	}
	return rest.Empty(http.StatusAccepted, networks.Delete(r, d.GetId()))
}

func resetNetworkStatus(r *rest.Request) (rest.Response, error) {
	var body struct {
		Status string `json:"status"`
	}
	if err := r.DecodeKey(r.Action, &body); err != nil {
		return rest.Response{}, err
	}
	if !slices.Contains([]string{networkActive, "error", "network_change"}, body.Status) {
		return rest.Response{}, rest.BadRequest("status %.40q: want active, error or network_change", body.Status)
	}
	_, err := networks.Update(r, r.Param("network"), func(d *resource.Document[network]) error {
		d.Value.Status, d.Value.UpdatedAt = body.Status, rest.NewTime(time.Now())
		return nil
	})
	return rest.Empty(http.StatusAccepted, err)
}

// networkCheckView is the result of asking the hosts of a network's share servers about a change.
// There are none, so every valid change is compatible.
type networkCheckView struct {
	Compatible bool        `json:"compatible"`
	Hosts      rest.Object `json:"hosts_check_result" admin:"true"`
	Operation  rest.Object `json:"requested_operation,omitempty"`
}
