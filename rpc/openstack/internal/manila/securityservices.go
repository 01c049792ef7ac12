package manila

import (
	"cmp"
	"net/http"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// passwordMask replaces a password, which Cairn's API never returns.
	passwordMask = "******"
	// liveServiceChanges is the microversion from which the security services of a network can
	// change while it has share servers.
	liveServiceChanges = 63
)

func securityServiceRoutes() []rest.Route {
	return []rest.Route{
		{Pattern: "POST /security-services", Handle: createSecurityService},
		{Pattern: "GET /security-services", Handle: listSecurityServices([]string{"id", "name", "type", "status"})},
		{Pattern: "GET /security-services/detail", Handle: listSecurityServices(nil)},
		{Pattern: "GET /security-services/{service}", Handle: rest.With("service", findSecurityService, showSecurityService)},
		{Pattern: "PUT /security-services/{service}", Handle: rest.With("service", findSecurityService, updateSecurityService)},
		{Pattern: "DELETE /security-services/{service}", Handle: rest.With("service", findSecurityService, deleteSecurityService)},
	}
}

type securityServiceView struct {
	ID          string        `json:"id"`
	Name        rest.Nullable `json:"name"`
	Description rest.Nullable `json:"description"`
	Type        string        `json:"type"`
	Status      string        `json:"status"`
	DNS         rest.Nullable `json:"dns_ip"`
	Server      rest.Nullable `json:"server"`
	Domain      rest.Nullable `json:"domain"`
	User        rest.Nullable `json:"user"`
	Password    rest.Nullable `json:"password"`
	OU          rest.Nullable `json:"ou" since:"44"`
	Project     string        `json:"project_id"`
	CreatedAt   rest.Time     `json:"created_at"`
	UpdatedAt   rest.Time     `json:"updated_at"`
}

type listedSecurityService struct {
	securityServiceView
	Networks []string `json:"share_networks"`
}

func newSecurityServiceView(s *pb.SecurityService) securityServiceView {
	d := s.GetDirectory()
	v := securityServiceView{
		ID: s.GetId(), Name: rest.Nullable(resource.DisplayName(s.GetName(), s.DisplayName)), Description: rest.Nullable(s.GetDescription()),
		Type: s.GetKind(), Status: "new", DNS: rest.Nullable(strings.Join(d.GetDns(), ",")), Server: rest.Nullable(strings.Join(d.GetServers(), ",")),
		Domain: rest.Nullable(d.GetDomain()), User: rest.Nullable(d.GetUser()), OU: rest.Nullable(d.GetOu()),
		Project: s.GetProject(), CreatedAt: rest.TimeOf(s.GetCreatedAt()), UpdatedAt: rest.TimeOf(s.GetUpdatedAt()),
	}
	if s.GetHasPassword() {
		v.Password = passwordMask
	}
	return v
}

// replyWithSecurityService repeats the password of the request, if it has one.
func replyWithSecurityService(s *pb.SecurityService, password string, err error) (rest.Response, error) {
	if err != nil {
		return rest.Response{}, err
	}
	v := newSecurityServiceView(s)
	v.Password = cmp.Or(rest.Nullable(password), v.Password)
	return rest.OK("security_service", v)
}

func findSecurityService(r *rest.Request, id string) (*pb.SecurityService, error) {
	if !resource.IsID(id) {
		return nil, rest.NotFound("security service %.60q: %w", id, cairn.ErrNotFound)
	}
	response, err := r.SecurityServices.GetSecurityService(r.Context(), &pb.GetSecurityServiceRequest{Service: id})
	return response.GetService(), err
}

type securityServiceBody struct {
	labels
	Type     rest.Optional[string] `json:"type"`
	DNS      rest.Optional[string] `json:"dns_ip"`
	Server   rest.Optional[string] `json:"server"`
	Domain   rest.Optional[string] `json:"domain"`
	User     rest.Optional[string] `json:"user"`
	Password rest.Optional[string] `json:"password"`
	OU       rest.Optional[string] `json:"ou"`
}

func decodeSecurityService(r *rest.Request) (b securityServiceBody, _ error) {
	if err := decodeEntity(r, "security_service", &b); err != nil {
		return b, err
	}
	return b, cmp.Or(b.validate(), checkColumnLengths(&b.DNS.Value, &b.Server.Value, &b.Domain.Value, &b.User.Value, &b.OU.Value))
}

// directory returns the settings in the body and their names in Cairn's API, or nil if it has none.
func (b securityServiceBody) directory() (_ *pb.Directory, fields []string) {
	for name, field := range map[string]rest.Optional[string]{"dns": b.DNS, "servers": b.Server, "domain": b.Domain, "user": b.User, "ou": b.OU} {
		if field.Set {
			fields = append(fields, name)
		}
	}
	if fields == nil {
		return nil, nil
	}
	return &pb.Directory{Dns: splitHosts(b.DNS.Value), Servers: splitHosts(b.Server.Value), Domain: b.Domain.Value, User: b.User.Value, Ou: b.OU.Value}, fields
}

// splitHosts parses a list with commas or spaces.
func splitHosts(text string) []string { return strings.Fields(strings.ReplaceAll(text, ",", " ")) }

func createSecurityService(r *rest.Request) (rest.Response, error) {
	b, err := decodeSecurityService(r)
	if err != nil {
		return rest.Response{}, err
	}
	request := &pb.CreateSecurityServiceRequest{
		Project: r.Caller.Project, Name: resource.NewName(cairn.KindSecurityService, b.Name.Value), DisplayName: &b.Name.Value,
		Description: b.Description.Value, Kind: b.Type.Value, Password: b.Password.Value, AllowIncomplete: true,
	}
	request.Directory, _ = b.directory()
	response, err := r.SecurityServices.CreateSecurityService(r.Context(), request)
	return replyWithSecurityService(response.GetService(), b.Password.Value, err)
}

func showSecurityService(_ *rest.Request, s *pb.SecurityService) (rest.Response, error) {
	return replyWithSecurityService(s, "", nil)
}

func updateSecurityService(r *rest.Request, s *pb.SecurityService) (rest.Response, error) {
	b, err := decodeSecurityService(r)
	if err != nil {
		return rest.Response{}, err
	}
	request := &pb.UpdateSecurityServiceRequest{
		Service: s.GetId(), DisplayName: b.Name.Pointer(), Description: b.Description.Pointer(), Kind: b.Type.Pointer(), AllowIncomplete: true,
	}
	// A client that sends back what it has read must not overwrite the password.
	if b.Password.Value != passwordMask {
		request.Password = b.Password.Pointer()
	}
	if request.Directory, request.DirectoryFields = b.directory(); request.Directory != nil || request.Password != nil {
		for _, id := range s.GetNetworkIds() {
			n, err := findShareNetwork(r, id)
			if err = cmp.Or(err, checkServicesCanChange(r, n)); err != nil {
				return rest.Response{}, err
			}
		}
	}
	response, err := r.SecurityServices.UpdateSecurityService(r.Context(), request)
	return replyWithSecurityService(response.GetService(), request.GetPassword(), err)
}

func checkServicesCanChange(r *rest.Request, n *pb.ShareNetwork) error {
	if r.Version < liveServiceChanges && len(n.GetServerIds()) > 0 {
		return rest.Forbidden("share network %s: has share servers; changing its security services needs microversion 2.63", n.GetId())
	}
	return nil
}

func deleteSecurityService(r *rest.Request, s *pb.SecurityService) (rest.Response, error) {
	_, err := r.SecurityServices.DeleteSecurityService(r.Context(), &pb.DeleteSecurityServiceRequest{Service: s.GetId()})
	return rest.Empty(http.StatusAccepted, rest.Remap(err, http.StatusBadRequest, http.StatusForbidden))
}

// hasUnknownFilter reports whether the query has a parameter that is neither known nor for paging.
func hasUnknownFilter(r *rest.Request, known ...string) bool {
	for key := range r.Query {
		if !slices.Contains(known, key) && !slices.Contains([]string{"all_tenants", "limit", "offset", "marker"}, key) {
			return true
		}
	}
	return false
}

func listSecurityServices(summary []string) rest.Handler {
	return func(r *rest.Request) (rest.Response, error) {
		list := rest.List{Name: "security_services", Filters: []string{"id", "name", "type", "user", "server", "dns_ip", "domain", "ou"}, Summary: summary}
		if r.Caller.Admin {
			list.Filters = append(list.Filters, "description", "project_id")
		}
		project, err := r.ListProject()
		var only *pb.ShareNetwork
		if err == nil && r.Query.Has("share_network_id") {
			only, err = findShareNetwork(r, r.Query.Get("share_network_id"))
			project = only.GetProject()
		}
		if err != nil {
			return rest.Response{}, err
		}
		all, err := rest.AllPages(func(token string) (*pb.ListSecurityServicesResponse, error) {
			return r.SecurityServices.ListSecurityServices(r.Context(), &pb.ListSecurityServicesRequest{Project: project, PageToken: token})
		}, (*pb.ListSecurityServicesResponse).GetServices)
		if err != nil {
			return rest.Response{}, err
		}
		// Manila ignores unknown filters of other users. Those of an administrator match nothing.
		if r.Caller.Admin && hasUnknownFilter(r, append([]string{"share_network_id", "status"}, list.Filters...)...) {
			all = nil
		}
		var views []listedSecurityService
		for _, s := range all {
			if only == nil || hasSecurityService(only, s.GetId()) {
				views = append(views, listedSecurityService{newSecurityServiceView(s), s.GetNetworkIds()})
			}
		}
		return rest.Respond(r, list, views)
	}
}

func hasSecurityService(n *pb.ShareNetwork, id string) bool {
	return slices.ContainsFunc(n.GetSecurityServices(), func(s *pb.AttachedService) bool { return s.GetId() == id })
}

// serviceAssociation is the body of the actions that add, replace or remove a security service.
type serviceAssociation struct {
	Service *string `json:"security_service_id"`
	Current *string `json:"current_service_id"`
	New     *string `json:"new_service_id"`
}

// decodeServiceAssociation returns the service that an action names, and the one that it replaces,
// if any.
func decodeServiceAssociation(r *rest.Request) (id string, replaced *string, _ error) {
	var body serviceAssociation
	err := r.DecodeKey(r.Action, &body)
	switch isUpdate := r.Action == "update_security_service" || r.Action == "update_security_service_check"; {
	case err != nil:
		return "", nil, err
	case isUpdate && body.New != nil && body.Current != nil:
		return *body.New, body.Current, nil
	case isUpdate:
		return "", nil, rest.BadRequest("%s: needs current_service_id and new_service_id", r.Action)
	case body.Service == nil:
		return "", nil, rest.BadRequest("%s: needs security_service_id", r.Action)
	}
	return *body.Service, nil, nil
}

// addServiceToNetwork adds the security service that the request names, or replaces one with it.
func addServiceToNetwork(r *rest.Request, n *pb.ShareNetwork, mutation *pb.Mutation) (*pb.ShareNetwork, error) {
	id, replaced, err := decodeServiceAssociation(r)
	if err != nil {
		return nil, err
	}
	added, err := findSecurityService(r, id)
	old, request := added, &pb.UpdateShareNetworkRequest{Mutation: mutation, Attach: []string{id}}
	if err == nil && replaced != nil {
		old, err = findSecurityService(r, *replaced)
		request.Detach = []string{*replaced}
	}
	if r.Action != "add_security_service" {
		err = rest.Remap(err, http.StatusNotFound, http.StatusBadRequest)
	}
	switch err = cmp.Or(err, checkServicesCanChange(r, n), checkNetworkNotReset(n)); {
	case err != nil:
		return nil, err
	case replaced != nil && !hasSecurityService(n, *replaced):
		return nil, rest.Conflict("share network %s: does not use security service %s", n.GetId(), *replaced)
	case old.GetKind() != added.GetKind():
		return nil, rest.Conflict("security service %s: can be replaced only by one of type %s", old.GetId(), old.GetKind())
	}
	return changeNetwork(r, n, request)
}

func associateSecurityService(r *rest.Request, n *pb.ShareNetwork) (rest.Response, error) {
	n, err := addServiceToNetwork(r, n, nil)
	if r.Action == "update_security_service" {
		return replyWithNetwork(http.StatusAccepted, n, err)
	}
	return replyWithNetwork(http.StatusOK, n, err)
}

func checkSecurityServiceAssociation(r *rest.Request, n *pb.ShareNetwork) (rest.Response, error) {
	id, replaced, err := decodeServiceAssociation(r)
	if err == nil {
		_, err = addServiceToNetwork(r, n, &pb.Mutation{DryRun: true})
	}
	operation := rest.Object{"operation": strings.TrimSuffix(r.Action, "_check"), "current_security_service": replaced, "new_security_service": id}
	return rest.Response{Status: http.StatusAccepted, Body: networkCheckView{Compatible: true, Operation: operation}}, err
}

func dissociateSecurityService(r *rest.Request, n *pb.ShareNetwork) (rest.Response, error) {
	id, _, err := decodeServiceAssociation(r)
	if err = cmp.Or(err, checkServicesCanChange(r, n)); err != nil {
		return rest.Response{}, err
	}
	if !hasSecurityService(n, id) {
		_, err = findSecurityService(r, id)
		return rest.Response{}, cmp.Or(err, rest.BadRequest("share network %s: does not use security service %s", n.GetId(), id))
	}
	n, err = changeNetwork(r, n, &pb.UpdateShareNetworkRequest{Detach: []string{id}})
	return replyWithNetwork(http.StatusOK, n, err)
}
