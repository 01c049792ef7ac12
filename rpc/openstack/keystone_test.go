package openstack_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const tokensPath = " /identity/v3/auth/tokens"

func passwordLogin(user, secret, scope string) string {
	return fmt.Sprintf(`{"auth": {"identity": {"methods": ["password"], "password": {"user": {"name": %q, "domain": {"id": "default"}, "password": %q}}}, "scope": %s}}`,
		user, secret, scope)
}

func projectScope(name string) string {
	return fmt.Sprintf(`{"project": {"name": %q, "domain": {"name": "Default"}}}`, name)
}

func (c *cloud) loginWith(body string) *session {
	c.t.Helper()
	return &session{c, (&session{cloud: c}).expect(201, "POST"+tokensPath, body).header.Get("X-Subject-Token")}
}

func TestKeystoneLogins(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	c.member("ann")
	for name, test := range map[string]struct {
		body        string
		status      int
		field, want string
	}{
		"project":           {passwordLogin("ann", password, projectScope("ann")), 201, "token.roles.0.name", "member"},
		"catalog":           {passwordLogin("ann", password, projectScope("ann")), 201, "token.catalog.1.endpoints.2.url", c.url + "/share/v2"},
		"image service":     {passwordLogin("ann", password, projectScope("ann")), 201, "token.catalog.5.endpoints.0.url", c.url + "/image"},
		"unscoped":          {passwordLogin("ann", password, `"unscoped"`), 201, "token.roles", ""},
		"admin anywhere":    {passwordLogin("admin", password, projectScope("ann")), 201, "token.roles.0.name", "admin"},
		"admin of domain":   {passwordLogin("admin", password, `{"domain": {"id": "default"}}`), 201, "token.domain.name", "Default"},
		"admin of system":   {passwordLogin("admin", password, `{"system": {"all": true}}`), 201, "token.system.all", "true"},
		"member of system":  {passwordLogin("ann", password, `{"system": {"all": true}}`), 401, "error.title", "Unauthorized"},
		"another project":   {passwordLogin("ann", password, projectScope("default")), 401, "token", ""},
		"unknown project":   {passwordLogin("admin", password, projectScope("none")), 401, "token", ""},
		"wrong password":    {passwordLogin("ann", "wrong", "null"), 401, "token", ""},
		"two scopes":        {passwordLogin("ann", password, `{"system": {}, "domain": {}}`), 400, "token", ""},
		"incomplete method": {`{"auth": {"identity": {"methods": ["password"]}}}`, 400, "token", ""},
	} {
		if got := (&session{cloud: c}).do("POST"+tokensPath, test.body); got.status != test.status || got.get(test.field) != test.want {
			t.Errorf("%s: got %d %s, want %d with %s = %q", name, got.status, got.body, test.status, test.field, test.want)
		}
	}
	unscoped := c.loginWith(passwordLogin("ann", password, "null"))
	unscoped.expect(403, "GET /share/v2/shares", "")
	if got := unscoped.expect(200, "GET /identity/v3/auth/projects", ""); got.get("projects.#") != "1" {
		t.Errorf("got %s, want only ann's project", got.body)
	}
}

func TestKeystoneTokensEnd(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	for name, request := range map[string][2]string{
		"revoked":          {"DELETE" + tokensPath},
		"deleted":          {"DELETE /identity/v3/users/NAME"},
		"disabled":         {"PATCH /identity/v3/users/NAME", `{"user": {"enabled": false}}`},
		"new-password":     {"POST /identity/v3/users/NAME/password", `{"user": {"password": "new password", "original_password": "` + password + `"}}`},
		"no-role":          {"DELETE /identity/v3/projects/NAME/users/NAME/roles/member"},
		"project-disabled": {"PATCH /identity/v3/projects/NAME", `{"project": {"enabled": false}}`},
		"project-deleted":  {"DELETE /identity/v3/projects/NAME"},
	} {
		first := c.member(name)
		derived := c.loginWith(fmt.Sprintf(`{"auth": {"identity": {"methods": ["token"], "token": {"id": %q}}, "scope": %s}}`, first.token, projectScope(name)))
		derived.expect(200, "GET /share/v2/shares", "")
		if got := c.admin.do(strings.ReplaceAll(request[0], "NAME", name), request[1], "X-Subject-Token: "+first.token); got.status > 204 {
			t.Fatalf("%s: got %d %s", name, got.status, got.body)
		}
		for _, s := range []*session{first, derived} {
			used, checked := s.do("GET /share/v2/shares", ""), c.admin.do("HEAD"+tokensPath, "", "X-Subject-Token: "+s.token)
			if used.status != 401 || checked.status != 404 {
				t.Errorf("%s: got %d for a request and %d for the validation, want 401 and 404", name, used.status, checked.status)
			}
		}
	}
}

func TestNewClusterRejectsShortPasswords(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	// Seven characters in more than eight bytes.
	c.admin.expect(400, "POST /identity/v3/users", `{"user": {"name": "ann", "password": "ééééééé"}}`)
	c.admin.expect(201, "POST /identity/v3/users", `{"user": {"name": "ann", "password": "12345678"}}`)
	c.admin.expect(400, "PATCH /identity/v3/users/ann", `{"user": {"password": "a"}}`)
	c.admin.expect(400, "POST /identity/v3/users/admin/password", `{"user": {"password": "a", "original_password": "`+password+`"}}`)
}

func TestKeystoneNamesAreNotInherited(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	share := c.member("ann").createShare("old")
	c.admin.expect(204, "DELETE /identity/v3/users/ann", "")
	c.admin.expect(204, "DELETE /identity/v3/projects/ann", "")
	project := c.admin.expect(201, "POST /identity/v3/projects", `{"project": {"name": "ann"}}`).get("project.id")
	user := c.admin.expect(201, "POST /identity/v3/users", `{"user": {"name": "ann", "password": "new password"}}`).get("user.id")
	if project == "ann" || user == "ann" {
		t.Errorf("got project %s and user %s, want new IDs", project, user)
	}
	c.admin.expect(204, "PUT /identity/v3/projects/"+project+"/users/"+user+"/roles/member", "")
	c.loginWith(passwordLogin("ann", "new password", projectScope("ann"))).expect(404, "GET /share/v2/shares/"+share, "")
	c.admin.expect(200, "GET /share/v2/shares/"+share, "")
}

func TestKeystoneRoleAssignments(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	ann, roles := c.member("ann"), " /identity/v3/projects/ann/users/ann/roles/"
	ann.expect(403, "PUT"+roles+"admin", "")
	c.admin.expect(409, "POST /identity/v3/roles", `{"role": {"name": "Member"}}`)
	c.admin.expect(404, "PUT"+roles+"operator", "")
	c.admin.expect(204, "PUT"+roles+"reader", "")
	c.admin.expect(204, "PUT"+roles+"admin", "")
	ann.expect(201, "POST /identity/v3/users", `{"user": {"name": "Zoë Müller"}}`)
	if got := ann.expect(200, "GET /identity/v3/role_assignments?user.id=ann&scope.project.id=ann", ""); got.get("role_assignments.#") != "3" {
		t.Errorf("got %s, want three roles", got.body)
	}
	c.admin.expect(204, "DELETE"+roles+"admin", "")
	ann.expect(403, "GET /identity/v3/users", "")
	c.admin.expect(204, "DELETE"+roles+"member", "")
	c.admin.expect(404, "HEAD"+roles+"member", "")
	ann.expect(200, "GET /share/v2/shares", "")
	ann.expect(403, "POST /share/v2/shares", `{"share": {"size": 1, "share_proto": "WEBDAV"}}`)
}

func TestKeystoneApplicationCredentials(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	const path = " /identity/v3/users/admin/application_credentials"
	created := c.admin.expect(201, "POST"+path, `{"application_credential": {"name": "my tool"}}`)
	c.admin.expect(409, "POST"+path, `{"application_credential": {"name": "my tool"}}`)
	id, secret := created.get("application_credential.id"), created.get("application_credential.secret")
	login := func(who string) string {
		return fmt.Sprintf(`{"auth": {"identity": {"methods": ["application_credential"], "application_credential": {%s, "secret": %q}}}}`, who, secret)
	}
	c.loginWith(login(`"name": "my tool", "user": {"id": "admin"}`))
	c.admin.expect(401, "POST"+tokensPath, login(`"id": "other"`))
	tool := c.loginWith(login(`"id": "` + id + `"`))
	tool.expect(201, "POST /identity/v3/projects", `{"project": {"name": "web"}}`)
	for request, body := range map[string]string{
		"POST /identity/v3/users":                               `{"user": {"name": "eve", "password": "x"}}`,
		"PATCH /identity/v3/users/admin":                        `{"user": {"password": "x"}}`,
		"PUT /identity/v3/projects/web/users/admin/roles/admin": "",
		"POST" + path: `{"application_credential": {"name": "child"}}`,
	} {
		tool.expect(403, request, body)
	}
	_, err := c.api.Tokens().DeleteToken(t.Context(), &pb.DeleteTokenRequest{Name: id})
	c.must(err)
	tool.expect(401, "GET /share/v2/shares", "")
}

func TestApplicationCredentialShowsRequestedExpiry(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	start := time.Now().UTC().Truncate(time.Second)
	want := start.Add(time.Hour)
	shown := c.admin.expect(201, "POST /identity/v3/users/admin/application_credentials",
		fmt.Sprintf(`{"application_credential": {"name": "tool", "expires_at": %q}}`, want.Format(time.RFC3339))).get("application_credential.expires_at")
	got, err := time.Parse("2006-01-02T15:04:05", shown)
	c.must(err)
	// Cairn's API takes a duration, so each second that starts during the request can add one.
	if late := got.Sub(want); late < 0 || late > time.Since(start).Truncate(time.Second) {
		t.Errorf("expires_at = %s, want %s", shown, want)
	}
}
