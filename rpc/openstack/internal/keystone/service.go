// Package keystone translates OpenStack's Identity API, version 3, to Cairn's API. It also
// authenticates the callers of the other services, by Cairn's sessions or by an external Keystone.
package keystone

import (
	"context"
	"net"
	"net/http"
	"slices"
	"strings"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	"github.com/cairn-storage/cairn/rpc/server"
)

// Path is the service's path on the HTTP port.
const Path = "/identity"

const (
	authHeader    = "X-Auth-Token"
	subjectHeader = "X-Subject-Token"
)

// API is the subset of server.Server that the service calls.
type API interface {
	Login(context.Context, server.Credentials) (secret string, _ server.Session, _ error)
	VerifySession(context.Context, server.SessionCheck) (server.Session, error)
	Conn(server.Principal) grpc.ClientConnInterface
}

// Identity serves Cairn's users and projects as Keystone's. A token is the secret of a session.
type Identity struct {
	API    API
	Region string
	// Catalog lists the services. Their URLs may be paths below the base URL.
	Catalog []Endpoint
}

// Service returns the Identity API. It ignores host.Authenticate.
func (id *Identity) Service(host rest.Host) *rest.Service {
	host.Authenticate = id.authenticateUser
	return &rest.Service{
		Path: Path, Roots: []rest.Root{{Path: "/v3"}}, Discovery: discover, ErrorBody: errorBody, Host: host,
		Routes: slices.Concat(id.tokenRoutes(), id.catalogRoutes(), id.userRoutes(), id.credentialRoutes(), projectRoutes(), domainRoutes(), roleRoutes()),
	}
}

// Authenticate identifies the caller of a storage service. Unless the caller is an administrator,
// the connection is confined to the token's project.
func (id *Identity) Authenticate(r *rest.Request) (rest.Caller, error) {
	session, err := id.sessionOf(r)
	if err != nil {
		return rest.Caller{}, err
	}
	if session.Role != cairn.UserAdmin {
		if session.Scope != server.ProjectScoped {
			return rest.Caller{}, noProjectError()
		}
		session.Principal.Project = cairn.ProjectID(session.Project.ID)
	}
	return id.callerOf(session), nil
}

func noProjectError() error {
	return rest.Forbidden("token: is not scoped to a project; name one when you log in")
}

// authenticateUser identifies the caller of the Identity API. The connection is not confined,
// because a user may list the projects for which the token can be exchanged.
func (id *Identity) authenticateUser(r *rest.Request) (rest.Caller, error) {
	session, err := id.sessionOf(r)
	return id.callerOf(session), err
}

func (id *Identity) callerOf(s server.Session) rest.Caller {
	return rest.Caller{User: s.User.ID, Project: s.Project.ID, Admin: s.Role == cairn.UserAdmin, Conn: id.API.Conn(s.Principal)}
}

func (id *Identity) sessionOf(r *rest.Request) (server.Session, error) {
	return id.API.VerifySession(r.Context(), server.SessionCheck{Secret: r.HTTP.Header.Get(authHeader), FrontEnd: cairn.ViaOpenStack, Address: addressOf(r)})
}

func addressOf(r *rest.Request) string {
	address, _, _ := net.SplitHostPort(r.HTTP.RemoteAddr) // On error the address stays empty.
	return address
}

func discover(r *rest.Request, root string) rest.Response {
	version := rest.Object{
		"id": "v3.14", "status": "stable", "updated": "2020-04-07T00:00:00Z",
		"links":       []rest.Link{{Rel: "self", Href: r.ServiceURL + "/v3/"}},
		"media-types": []rest.MediaType{{Base: "application/json", Type: "application/vnd.openstack.identity-v3+json"}},
	}
	if root == "" {
		return rest.Response{Status: http.StatusMultipleChoices, Body: rest.Object{"versions": rest.Object{"values": []rest.Object{version}}}}
	}
	return rest.Response{Status: http.StatusOK, Body: rest.Object{"version": version}}
}

func errorBody(status int, message string) any {
	return rest.Object{"error": rest.Object{"code": status, "title": http.StatusText(status), "message": message}}
}

// links is the link of a resource to itself.
type links struct {
	Self string `json:"self"`
}

func linksTo(r *rest.Request, path ...string) links {
	return links{r.RootURL + "/" + strings.Join(path, "/")}
}

// respondList returns all items in one page, as Keystone does.
func respondList[V any](r *rest.Request, name string, items []V) (rest.Response, error) {
	self := r.BaseURL + r.HTTP.URL.RequestURI()
	return rest.Response{Status: http.StatusOK, Body: rest.Object{name: items, "links": rest.Object{"self": self, "next": nil, "previous": nil}}}, nil
}

// matches reports whether a field passes the query's filters, such as name=a or name__icontains=a.
func matches(r *rest.Request, field, value string) bool {
	if r.Query.Has(field) && r.Query.Get(field) != value {
		return false
	}
	for name, test := range map[string]func(s, part string) bool{"contains": strings.Contains, "startswith": strings.HasPrefix, "endswith": strings.HasSuffix} {
		if !test(value, r.Query.Get(field+"__"+name)) || !test(strings.ToLower(value), strings.ToLower(r.Query.Get(field+"__i"+name))) {
			return false
		}
	}
	return true
}

// flag returns a boolean query parameter. Keystone reads all values except false ones as true.
func flag(r *rest.Request, name string) bool {
	value, ok := rest.ParseBool(r.Query.Get(name))
	return r.Query.Has(name) && (value || !ok)
}

// matchesEntity applies the filters that users, projects and domains share.
func matchesEntity(r *rest.Request, name string, enabled bool) bool {
	return matches(r, "name", name) && matches(r, "domain_id", domainID) && (!r.Query.Has("enabled") || flag(r, "enabled") == enabled)
}

// negated converts Keystone's "enabled" to Cairn's "disabled".
func negated(enabled *bool) *bool {
	if enabled == nil {
		return nil
	}
	return new(!*enabled)
}
