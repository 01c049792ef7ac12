package keystone

import (
	"cmp"
	"net/http"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/resource"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
	"github.com/cairn-storage/cairn/rpc/server"
)

// maxCredentialTTL is the lifetime of an application credential without an expiry. It is the
// longest that an API token can have.
const maxCredentialTTL = 3650 * 24 * time.Hour

// credentialRoutes serves API tokens as application credentials.
func (id *Identity) credentialRoutes() []rest.Route {
	const path = " /users/{user}/application_credentials"
	return []rest.Route{
		{Pattern: "GET" + path, Handle: listCredentials},
		{Pattern: "POST" + path, Handle: id.createCredential},
		{Pattern: "GET" + path + "/{credential}", Handle: showCredential},
		{Pattern: "DELETE" + path + "/{credential}", Handle: id.deleteCredential},
	}
}

type credentialView struct {
	ID           string        `json:"id"`
	Name         string        `json:"name"`
	Description  rest.Nullable `json:"description"`
	UserID       string        `json:"user_id"`
	ProjectID    rest.Nullable `json:"project_id"`
	System       rest.Nullable `json:"system"`
	ExpiresAt    rest.Time     `json:"expires_at"`
	Unrestricted bool          `json:"unrestricted"`
	Roles        []reference   `json:"roles"`
	Secret       string        `json:"secret,omitempty"`
	Links        links         `json:"links"`
}

func credentialViewOf(r *rest.Request, t *pb.ApiToken) credentialView {
	return credentialView{
		ID: t.GetId(), Name: cmp.Or(t.GetDisplayName(), t.GetName()), Description: rest.Nullable(t.GetDescription()), UserID: t.GetUser(),
		ProjectID: rest.Nullable(cmp.Or(t.GetProject(), t.GetDefaultProject())), ExpiresAt: requestedExpiry(t),
		Roles: impliedRoles(cairn.UserRole(t.GetRole())), Links: linksTo(r, "users", t.GetUser(), "application_credentials", t.GetId()),
	}
}

func allCredentials(r *rest.Request) (views []credentialView, _ error) {
	if err := checkIDs(r); err != nil {
		return nil, err
	}
	tokens, err := rest.AllPages(func(token string) (*pb.ListTokensResponse, error) {
		return r.Tokens.ListTokens(r.Context(), &pb.ListTokensRequest{User: r.Param("user"), PageToken: token})
	}, (*pb.ListTokensResponse).GetTokens)
	for _, t := range tokens {
		views = append(views, credentialViewOf(r, t))
	}
	return views, err
}

func listCredentials(r *rest.Request) (rest.Response, error) {
	views, err := allCredentials(r)
	if err != nil {
		return rest.Response{}, err
	}
	return respondList(r, "application_credentials", slices.DeleteFunc(views, func(v credentialView) bool { return !matches(r, "name", v.Name) }))
}

func findCredential(r *rest.Request) (credentialView, error) {
	views, err := allCredentials(r)
	for _, v := range views {
		if v.ID == r.Param("credential") {
			return v, nil
		}
	}
	return credentialView{}, cmp.Or(err, rest.NotFound("application credential %.60q: not found", r.Param("credential")))
}

func showCredential(r *rest.Request) (rest.Response, error) {
	view, err := findCredential(r)
	if err != nil {
		return rest.Response{}, err
	}
	return rest.OK("application_credential", view)
}

// passwordSession returns the caller's session, unless it depends on an application credential.
func (id *Identity) passwordSession(r *rest.Request) (server.Session, error) {
	session, err := id.sessionOf(r)
	if err == nil && session.Token.ID != "" {
		err = rest.Forbidden("application credential: cannot create or delete application credentials; log in with a password")
	}
	return session, err
}

func (id *Identity) deleteCredential(r *rest.Request) (rest.Response, error) {
	if _, err := id.passwordSession(r); err != nil {
		return rest.Response{}, err
	}
	view, err := findCredential(r)
	if err == nil {
		_, err = r.Tokens.DeleteToken(r.Context(), &pb.DeleteTokenRequest{Name: view.ID, User: view.UserID})
	}
	return rest.Empty(http.StatusNoContent, err)
}

type credentialRequest struct {
	Name         string      `json:"name"`
	Description  string      `json:"description"`
	Secret       string      `json:"secret"`
	ExpiresAt    string      `json:"expires_at"`
	Roles        []reference `json:"roles"`
	Unrestricted rest.Bool   `json:"unrestricted"`
	AccessRules  []any       `json:"access_rules"`
}

// token returns the API token that the request describes for the session's project.
func (c credentialRequest) token(s server.Session) (*pb.ApiToken, error) {
	switch {
	case c.Name == "":
		return nil, rest.BadRequest("application_credential.name: is missing")
	case c.Secret != "":
		return nil, rest.BadRequest("application_credential.secret: cannot be chosen; omit it, and Cairn generates one")
	case bool(c.Unrestricted) || len(c.AccessRules) > 0:
		return nil, rest.BadRequest("application_credential: unrestricted and access_rules are not supported")
	case s.Scope != server.ProjectScoped:
		return nil, noProjectError()
	}
	held := impliedRoles(s.Role)
	highest := 0
	for i, role := range c.Roles {
		at := slices.IndexFunc(held, func(h reference) bool { return h.ID == cmp.Or(role.ID, role.Name) })
		if at < 0 {
			return nil, rest.BadRequest("role %.60q: is not one of your roles in this project", cmp.Or(role.ID, role.Name))
		}
		if i == 0 || at < highest {
			highest = at
		}
	}
	t := &pb.ApiToken{Name: c.Name, Description: c.Description, Role: held[highest].ID, Project: s.Project.ID}
	if cairn.CheckName("token", c.Name) != nil || resource.IsID(c.Name) {
		// Derive the name from the display name, so that the display name is unique too.
		t.Name, t.DisplayName = "credential-"+resource.DerivedID(c.Name), c.Name
	}
	if t.GetRole() == string(cairn.UserAdmin) {
		t.Project, t.DefaultProject = "", s.Project.ID
	}
	return t, nil
}

func (c credentialRequest) lifetime() (time.Duration, error) {
	if c.ExpiresAt == "" {
		return maxCredentialTTL, nil
	}
	for _, layout := range []string{time.RFC3339, "2006-01-02T15:04:05", time.DateOnly} {
		if at, err := time.Parse(layout, c.ExpiresAt); err == nil && time.Until(at) >= time.Second {
			// The API takes whole seconds. Rounding up here and down in the view shows the
			// requested time.
			return min(time.Until(at)+time.Second, maxCredentialTTL), nil
		}
	}
	return 0, rest.BadRequest("expires_at %.60q: want a time in the future, such as 2030-01-31T12:00:00", c.ExpiresAt)
}

func (id *Identity) createCredential(r *rest.Request) (rest.Response, error) {
	var body credentialRequest
	session, err := id.passwordSession(r)
	if err := cmp.Or(err, r.DecodeKey("application_credential", &body)); err != nil {
		return rest.Response{}, err
	}
	if r.Param("user") != r.Caller.User {
		return rest.Response{}, rest.Forbidden("application credential: can be created only by its own user")
	}
	token, err := body.token(session)
	if err != nil {
		return rest.Response{}, err
	}
	ttl, err := body.lifetime()
	if err != nil {
		return rest.Response{}, err
	}
	response, err := r.Tokens.CreateToken(r.Context(), &pb.CreateTokenRequest{Token: token, TtlSeconds: int64(ttl / time.Second)})
	if err != nil {
		return rest.Response{}, rest.Remap(err, http.StatusRequestEntityTooLarge, http.StatusForbidden)
	}
	view := credentialViewOf(r, response.GetToken())
	view.Secret = response.GetSecret()
	return rest.Reply(http.StatusCreated, "application_credential", view)
}

// requestedExpiry returns "" for a token with the longest lifetime. Terraform replaces a credential
// in every run if it shows an expiry that was not requested.
func requestedExpiry(t *pb.ApiToken) rest.Time {
	const clockTolerance = time.Hour
	expires, err := time.Parse(time.RFC3339Nano, t.GetExpiresAt())
	created, createdErr := time.Parse(time.RFC3339Nano, t.GetCreatedAt())
	if err != nil || createdErr == nil && expires.Sub(created) > maxCredentialTTL-clockTolerance {
		return ""
	}
	return rest.NewTime(expires.Truncate(time.Second))
}
