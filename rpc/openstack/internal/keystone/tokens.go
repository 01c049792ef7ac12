package keystone

import (
	"encoding/json"
	"errors"
	"net/http"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
	"github.com/cairn-storage/cairn/rpc/server"
)

func (id *Identity) tokenRoutes() []rest.Route {
	return []rest.Route{
		{Pattern: "POST /auth/tokens", Anonymous: true, Handle: id.issueToken},
		{Pattern: "GET /auth/tokens", Handle: id.showToken},
		{Pattern: "DELETE /auth/tokens", Handle: id.revokeToken},
	}
}

// reference names an object in a request or a response.
type reference struct {
	ID     string     `json:"id"`
	Name   string     `json:"name,omitempty"`
	Domain *reference `json:"domain,omitempty"`
}

// named converts the reference to a user or project. A name needs a domain. No object has the
// result if that is another domain, so the login fails as it does for any unknown name.
func (ref reference) named(what string) (server.Named, error) {
	switch {
	case ref.ID != "":
		return server.Named{ID: ref.ID}, nil
	case ref.Name == "" || ref.Domain == nil || *ref.Domain == reference{}:
		return server.Named{}, rest.BadRequest("%s: want an id, or a name and a domain", what)
	case !ref.Domain.isDefaultDomain():
		return server.Named{ID: ref.Name + "@other domain"}, nil
	}
	return server.Named{Name: ref.Name}, nil
}

type authRequest struct {
	Identity struct {
		Methods  []string `json:"methods"`
		Password *struct {
			User struct {
				reference
				Password string `json:"password"`
			} `json:"user"`
		} `json:"password"`
		Token      *reference `json:"token"`
		Credential *struct {
			reference
			Secret string    `json:"secret"`
			User   reference `json:"user"`
		} `json:"application_credential"`
	} `json:"identity"`
	Scope json.RawMessage `json:"scope"`
}

func (a *authRequest) credentials() (c server.Credentials, err error) {
	in := a.Identity
	if len(in.Methods) == 0 {
		return c, rest.BadRequest("auth.identity.methods: is missing")
	}
	switch method := in.Methods[0]; {
	case len(in.Methods) > 1 || method != "password" && method != "token" && method != "application_credential":
		return c, rest.Errorf(http.StatusUnauthorized, "auth.identity.methods: want one of password, token and application_credential")
	case method == "password" && in.Password != nil:
		c.Method, c.Secret = server.WithPassword, in.Password.User.Password
		c.User, err = in.Password.User.named("user")
	case method == "token" && in.Token != nil:
		c.Method, c.Secret = server.WithSession, in.Token.ID
	case method == "application_credential" && in.Credential != nil && in.Credential.ID != "":
		c.Method, c.Secret, c.Token.ID = server.WithAPIToken, in.Credential.Secret, in.Credential.ID
	case method == "application_credential" && in.Credential != nil && in.Credential.Name != "":
		c.Method, c.Secret, c.Token.Name = server.WithAPIToken, in.Credential.Secret, in.Credential.Name
		c.User, err = in.Credential.User.named("user")
	default:
		return c, rest.BadRequest("auth.identity.%s: is missing or incomplete", method)
	}
	if err == nil {
		c.Scope, c.Project, err = parseScope(a.Scope)
	}
	return c, err
}

func parseScope(data json.RawMessage) (_ server.SessionScope, project server.Named, err error) {
	switch string(data) {
	case "", "null":
		return "", project, nil
	case `"unscoped"`:
		return server.Unscoped, project, nil
	}
	var scopes map[string]reference
	if json.Unmarshal(data, &scopes) == nil && len(scopes) == 1 {
		for kind, ref := range scopes {
			switch {
			case kind == "project":
				project, err = ref.named("project")
				return server.ProjectScoped, project, err
			case kind == "system":
				return server.SystemScoped, project, nil
			case kind == "unscoped":
				return server.Unscoped, project, nil
			case kind == "domain" && ref.isDefaultDomain():
				return server.DomainScoped, project, nil
			case kind == "domain":
				return "", project, rest.Errorf(http.StatusUnauthorized, "scope: the only domain is %s", domainName)
			}
		}
	}
	return "", project, rest.BadRequest("scope: want one project, domain or system")
}

func (id *Identity) login(r *rest.Request, c server.Credentials) (string, server.Session, error) {
	c.FrontEnd, c.Address = cairn.ViaOpenStack, addressOf(r)
	secret, session, err := id.API.Login(r.Context(), c)
	return secret, session, rest.Remap(err, http.StatusConflict, http.StatusTooManyRequests)
}

func (id *Identity) issueToken(r *rest.Request) (rest.Response, error) {
	var body authRequest
	if err := r.DecodeKey("auth", &body); err != nil {
		return rest.Response{}, err
	}
	credentials, err := body.credentials()
	if err != nil {
		return rest.Response{}, err
	}
	secret, session, err := id.login(r, credentials)
	if err != nil {
		return rest.Response{}, err
	}
	r.Header.Set(subjectHeader, secret)
	return rest.Reply(http.StatusCreated, "token", id.tokenViewOf(r, session))
}

// subject returns the session that the request is about.
func (id *Identity) subject(r *rest.Request) (server.Session, error) {
	session, err := id.API.VerifySession(r.Context(), server.SessionCheck{
		Secret: r.HTTP.Header.Get(subjectHeader), FrontEnd: cairn.ViaOpenStack, Address: addressOf(r), Linearizable: true,
	})
	switch {
	case errors.Is(err, cairn.ErrUnauthenticated):
		return session, rest.NotFound("%s: is missing or wrong, has expired, or was revoked", subjectHeader)
	case err == nil && session.User.ID != r.Caller.User && !r.Caller.Admin:
		return session, rest.Forbidden("%s: belongs to another user", subjectHeader)
	}
	return session, err
}

func (id *Identity) showToken(r *rest.Request) (rest.Response, error) {
	session, err := id.subject(r)
	if err != nil {
		return rest.Response{}, err
	}
	r.Header.Set(subjectHeader, r.HTTP.Header.Get(subjectHeader))
	return rest.OK("token", id.tokenViewOf(r, session))
}

func (id *Identity) revokeToken(r *rest.Request) (rest.Response, error) {
	_, err := id.subject(r)
	if err == nil {
		_, err = r.Accounts.RevokeSession(r.Context(), &pb.RevokeSessionRequest{Secret: r.HTTP.Header.Get(subjectHeader)})
	}
	return rest.Empty(http.StatusNoContent, err)
}

type tokenView struct {
	Methods    []string       `json:"methods"`
	User       tokenUserView  `json:"user"`
	AuditIDs   []string       `json:"audit_ids"`
	IssuedAt   string         `json:"issued_at"`
	ExpiresAt  string         `json:"expires_at"`
	Project    *reference     `json:"project,omitempty"`
	IsDomain   *bool          `json:"is_domain,omitempty"`
	Domain     *reference     `json:"domain,omitempty"`
	System     rest.Object    `json:"system,omitempty"`
	Roles      []reference    `json:"roles,omitempty"`
	Catalog    []catalogEntry `json:"catalog,omitempty"`
	Credential rest.Object    `json:"application_credential,omitempty"`
}

type tokenUserView struct {
	reference
	PasswordExpiresAt rest.Time `json:"password_expires_at"`
}

func (id *Identity) tokenViewOf(r *rest.Request, s server.Session) tokenView {
	v := tokenView{
		Methods: []string{"password"}, User: tokenUserView{reference: reference{s.User.ID, s.User.Name, defaultDomain()}},
		AuditIDs: s.IDs, IssuedAt: formatTime(s.IssuedAt), ExpiresAt: formatTime(s.ExpiresAt), Roles: impliedRoles(s.Role),
	}
	if s.Token.ID != "" {
		v.Methods, v.Credential = []string{"application_credential"}, rest.Object{"id": s.Token.ID, "name": s.Token.Name, "restricted": true}
	}
	if n := len(s.IDs); n > 1 {
		v.Methods, v.AuditIDs = append(v.Methods, "token"), []string{s.IDs[0], s.IDs[n-1]}
	}
	switch s.Scope {
	case server.ProjectScoped:
		v.Project, v.IsDomain = &reference{s.Project.ID, s.Project.Name, defaultDomain()}, new(false)
	case server.DomainScoped:
		v.Domain = defaultDomain()
	case server.SystemScoped:
		v.System = rest.Object{"all": true}
	}
	if s.Scope != server.Unscoped && !r.Query.Has("nocatalog") {
		v.Catalog = id.catalog(r)
	}
	return v
}

func formatTime(t time.Time) string { return string(rest.NewTime(t)) + "Z" }
