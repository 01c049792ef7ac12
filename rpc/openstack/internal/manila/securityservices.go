package manila

import (
	"cmp"
	"net/http"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// securityServices stores security services, with the password as the document's secret. Like share
// networks, they are only records: Cairn never contacts their servers.
const securityServices resource.Documents[securityService] = "manila.security-service"

type securityService struct {
	Type        string  `json:"type"`
	Name        *string `json:"name"`
	Description *string `json:"description"`
	DNS         *string `json:"dns_ip"`
	Server      *string `json:"server"`
	Domain      *string `json:"domain"`
	User        *string `json:"user"`
	OU          *string `json:"ou" since:"44"`
}

type securityServiceView struct {
	securityService
	ID        string        `json:"id"`
	Status    string        `json:"status"`
	Password  rest.Nullable `json:"password"`
	Project   string        `json:"project_id"`
	CreatedAt rest.Time     `json:"created_at"`
	UpdatedAt rest.Time     `json:"updated_at"`
}

type listedSecurityService struct {
	securityServiceView
	Networks []string `json:"share_networks"`
}

func securityServiceRoutes() []rest.Route {
	return []rest.Route{
		{Pattern: "POST /security-services", Handle: createSecurityService},
		{Pattern: "GET /security-services", Handle: listSecurityServices([]string{"id", "name", "type", "status"})},
		{Pattern: "GET /security-services/detail", Handle: listSecurityServices(nil)},
		{Pattern: "GET /security-services/{service}", Handle: showSecurityService},
		{Pattern: "PUT /security-services/{service}", Handle: updateSecurityService},
		{Pattern: "DELETE /security-services/{service}", Handle: deleteSecurityService},
	}
}

func newSecurityServiceView(d resource.Document[securityService]) securityServiceView {
	return securityServiceView{d.Value, d.GetId(), "new", rest.Nullable(d.GetSecret()), d.GetProject(), rest.TimeOf(d.GetCreatedAt()), rest.TimeOf(d.GetUpdatedAt())}
}

func replyWithSecurityService(d resource.Document[securityService], err error) (rest.Response, error) {
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("security_service", newSecurityServiceView(d))
}

// decodeSecurityService applies the fields of the request to a new or stored service.
func decodeSecurityService(r *rest.Request, d *resource.Document[securityService]) error {
	var secret struct {
		Password rest.Optional[string] `json:"password"`
	}
	s := &d.Value
	if err := decodeEntity(r, "security_service", s, &secret); err != nil {
		return err
	}
	if secret.Password.Set {
		d.Secret = secret.Password.Value
	}
	if !slices.Contains([]string{"active_directory", "kerberos", "ldap"}, s.Type) {
		return rest.BadRequest("type %.40q: want active_directory, kerberos or ldap", s.Type)
	}
	return checkColumnLengths(s.Name, s.Description, s.DNS, s.Server, s.Domain, s.User, s.OU)
}

func createSecurityService(r *rest.Request) (rest.Response, error) {
	d := resource.Document[securityService]{Document: &pb.Document{Project: r.Caller.Project}}
	if err := decodeSecurityService(r, &d); err != nil {
		return rest.Response{}, err
	}
	return replyWithSecurityService(securityServices.Put(r, d.Document, d.Value))
}

func showSecurityService(r *rest.Request) (rest.Response, error) {
	return replyWithSecurityService(securityServices.Get(r, r.Param("service")))
}

func updateSecurityService(r *rest.Request) (rest.Response, error) {
	return replyWithSecurityService(securityServices.Update(r, r.Param("service"), func(d *resource.Document[securityService]) error {
		return decodeSecurityService(r, d)
	}))
}

// networksByService returns the IDs of the share networks that use each security service.
func networksByService(r *rest.Request, project string) (map[string][]string, error) {
	all, err := networks.List(r, project)
	users := map[string][]string{}
	for _, n := range all {
		for _, id := range n.Value.Services {
			users[id] = append(users[id], n.GetId())
		}
	}
	return users, err
}

func deleteSecurityService(r *rest.Request) (rest.Response, error) {
	d, err := securityServices.Get(r, r.Param("service"))
	if d.Document == nil { // A document that cannot be decoded must be deletable.
		return rest.Response{}, err
	}
	users, err := networksByService(r, d.GetProject())
	if err != nil {
		return rest.Response{}, err
	}
	if ids := users[d.GetId()]; len(ids) > 0 {
		return rest.Response{}, rest.Forbidden("security service %s: is used by share network %s; remove it there first", d.GetId(), ids[0])
	}
	return rest.Empty(http.StatusAccepted, securityServices.Delete(r, d.GetId()))
}

func listSecurityServices(summary []string) rest.Handler {
	return func(r *rest.Request) (rest.Response, error) {
		list := rest.List{Name: "security_services", Filters: []string{"id", "name", "type", "user", "server", "dns_ip", "domain", "ou"}, Summary: summary}
		if r.Caller.Admin {
			list.Filters = append(list.Filters, "description", "project_id")
		}
		project, err := r.ListProject()
		var only resource.Document[network]
		if err == nil && r.Query.Has("share_network_id") {
			only, err = findShareNetwork(r, r.Query.Get("share_network_id"))
			project = only.GetProject()
		}
		if err != nil {
			return rest.Response{}, err
		}
		all, err := securityServices.List(r, project)
		users, usersErr := networksByService(r, project)
		if err = cmp.Or(err, usersErr); err != nil {
			return rest.Response{}, err
		}
		// Manila ignores unknown filters of other users. Those of an administrator match nothing.
		for key := range r.Query {
			if r.Caller.Admin && !slices.Contains(slices.Concat(list.Filters, []string{"all_tenants", "share_network_id", "status", "limit", "offset", "marker"}), key) {
				all = nil
			}
		}
		var views []listedSecurityService
		for _, d := range all {
			if only.Document == nil || slices.Contains(only.Value.Services, d.GetId()) {
				views = append(views, listedSecurityService{newSecurityServiceView(d), users[d.GetId()]})
			}
		}
		return rest.Respond(r, list, views)
	}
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
func addServiceToNetwork(r *rest.Request, n *resource.Document[network]) error {
	id, replaced, err := decodeServiceAssociation(r)
	if err != nil {
		return err
	}
	all, err := securityServices.List(r, n.GetProject())
	if err != nil {
		return err
	}
	types := map[string]string{}
	for _, d := range all {
		types[d.GetId()] = d.Value.Type
	}
	for _, named := range []string{id, *cmp.Or(replaced, &id)} {
		if _, ok := types[named]; !ok {
			status := http.StatusBadRequest
			if r.Action == "add_security_service" {
				status = http.StatusNotFound
			}
			return rest.Errorf(status, "security service %.60q: is not in the project of the share network", named)
		}
	}
	ids := n.Value.Services
	switch {
	case n.Value.Status != networkActive:
		return rest.BadRequest("share network %s: has the status %.40q, not active", n.GetId(), n.Value.Status)
	case replaced == nil && slices.ContainsFunc(ids, func(other string) bool { return types[other] == types[id] }):
		return rest.Conflict("share network %s: has a security service of type %.40q", n.GetId(), types[id])
	case replaced != nil && !slices.Contains(ids, *replaced):
		return rest.Conflict("share network %s: does not use security service %s", n.GetId(), *replaced)
	case replaced != nil && types[*replaced] != types[id]:
		return rest.Conflict("security service %s: can be replaced only by one of type %.40q", *replaced, types[*replaced])
	}
	n.Value.Services = append(slices.DeleteFunc(ids, func(other string) bool { return other == id || replaced != nil && other == *replaced }), id)
	return nil
}

func associateSecurityService(r *rest.Request) (rest.Response, error) {
	d, err := networks.Update(r, r.Param("network"), func(d *resource.Document[network]) error { return addServiceToNetwork(r, d) })
	if r.Action == "update_security_service" {
		return replyWithNetwork(http.StatusAccepted, d, err)
	}
	return replyWithNetwork(http.StatusOK, d, err)
}

func checkSecurityServiceAssociation(r *rest.Request) (rest.Response, error) {
	d, err := findShareNetwork(r, r.Param("network"))
	id, replaced, bodyErr := decodeServiceAssociation(r)
	if err = cmp.Or(err, bodyErr); err != nil {
		return rest.Response{}, err
	}
	operation := rest.Object{"operation": strings.TrimSuffix(r.Action, "_check"), "current_security_service": replaced, "new_security_service": id}
	return rest.Response{Status: http.StatusAccepted, Body: networkCheckView{Compatible: true, Operation: operation}}, addServiceToNetwork(r, &d)
}

func dissociateSecurityService(r *rest.Request) (rest.Response, error) {
	d, err := networks.Update(r, r.Param("network"), func(d *resource.Document[network]) error {
		id, _, err := decodeServiceAssociation(r)
		if err != nil {
			return err
		}
		if i := slices.Index(d.Value.Services, id); i >= 0 {
			d.Value.Services = slices.Delete(d.Value.Services, i, i+1)
			return nil
		}
		_, err = securityServices.Get(r, id)
		return cmp.Or(err, rest.BadRequest("share network %s: does not use security service %s", d.GetId(), id))
	})
	return replyWithNetwork(http.StatusOK, d, err)
}
