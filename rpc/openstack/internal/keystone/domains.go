package keystone

import (
	"slices"
	"strings"

	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
)

// Cairn has one domain, which contains all users and projects.
const (
	domainID   = "default"
	domainName = "Default"
)

func defaultDomain() *reference { return &reference{ID: domainID, Name: domainName} }

// isDefaultDomain ignores the case of the name, as Keystone on MySQL does. Many clouds.yaml files
// rely on that.
func (ref reference) isDefaultDomain() bool {
	return ref.ID == domainID || ref.ID == "" && strings.EqualFold(ref.Name, domainName)
}

// checkDomain rejects a reference to another domain. id may be empty.
func checkDomain(id string) error {
	if id != "" && id != domainID {
		return rest.NotFound("domain %.60q: not found; the only domain is %s", id, domainID)
	}
	return nil
}

func domainRoutes() []rest.Route {
	return slices.Concat(
		fixedRoutes("domain", domains, "name"),
		fixedRoutes("group", func(*rest.Request) []rest.Object { return nil }),
		[]rest.Route{{Pattern: "GET /auth/domains", Handle: listOwnDomains}},
	)
}

func domains(r *rest.Request) []rest.Object {
	return []rest.Object{{
		"id": domainID, "name": domainName, "description": "All users and projects", "enabled": true,
		"tags": []string{}, "options": rest.Object{}, "links": linksTo(r, "domains", domainID),
	}}
}

func listOwnDomains(r *rest.Request) (rest.Response, error) {
	user, err := getAccount(r, r.Caller.User)
	if err != nil {
		return rest.Response{}, err
	}
	if !isAdmin(user) {
		return respondList[rest.Object](r, "domains", nil)
	}
	return respondList(r, "domains", domains(r))
}
