package openstack_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// startCloudWithKeystone starts a node that accepts the tokens of the Keystone at url.
func startCloudWithKeystone(t *testing.T, url string, extraConfig ...string) *cloud {
	t.Helper()
	file := filepath.Join(t.TempDir(), "password")
	c := startNode(t, "[openstack.keystone]", fmt.Sprintf("url = %q\npassword_file = %q", url, file), `username = "admin"`, `project = "admin"`, `user = "openstack"`,
		strings.Join(extraConfig, "\n"))
	c.must(os.WriteFile(file, []byte(password+"\n"), 0o600))
	_, err := c.api.Accounts().CreateAccount(t.Context(), &pb.CreateAccountRequest{User: &pb.Account{DisplayName: "openstack"}})
	c.must(err)
	_, err = c.api.Accounts().AssignRole(t.Context(), &pb.AssignRoleRequest{Grant: &pb.Grant{User: "openstack", Role: "admin"}})
	c.must(err)
	return c
}

func TestExternalKeystoneAnswers(t *testing.T) {
	t.Parallel()
	var logins atomic.Int32
	var isDown atomic.Bool
	// A token of this Keystone is its role and its scope.
	keystone := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		role, scope, isValid := strings.Cut(r.Header.Get("X-Subject-Token"), " ")
		switch {
		case isDown.Load():
			w.WriteHeader(http.StatusBadGateway)
		case r.Method == http.MethodPost:
			w.Header().Set("X-Subject-Token", fmt.Sprint(logins.Add(1)))
			w.WriteHeader(http.StatusCreated)
		case r.Header.Get("X-Auth-Token") != "2": // The service's first token has expired.
			w.WriteHeader(http.StatusUnauthorized)
		case r.Header.Get("X-Subject-Token") == "expired" && r.URL.Query().Get("allow_expired") == "true":
			fmt.Fprint(w, `{"token": {"user": {"id": "u1"}, "roles": [{"name": "member"}], "expires_at": "2000-01-01T00:00:00Z", "project": {"id": "p1"}}}`)
		case !isValid:
			w.WriteHeader(http.StatusNotFound)
		default:
			fmt.Fprintf(w, `{"token": {"user": {"id": "u1"}, "roles": [{"name": %q}], "expires_at": "2200-01-01T00:00:00.000000Z", %s}}`, role, scope)
		}
	}))
	defer keystone.Close()
	c := startCloudWithKeystone(t, keystone.URL)
	const project = ` "project": {"id": "p1"}`
	for token, want := range map[string][2]int{
		"admin" + project:  {200, 200},
		"Member" + project: {200, 403},
		"other" + project:  {403, 403},
		"admin" + project + `, "is_admin_project": false`: {200, 403},
		`admin "system": {"all": true}`:                   {200, 200},
		`admin "domain": {"id": "d1"}`:                    {403, 403},
		`member "system": {"all": true}`:                  {403, 403},
		"unknown":                                         {401, 401},
		"admin malformed":                                 {503, 503},
	} {
		s := &session{c, token}
		if got := [2]int{s.do("GET /share/v2/shares", "").status, s.do("GET /share/v2/services", "").status}; got != want {
			t.Errorf("%s: got %v for shares and services, want %v", token, got, want)
		}
	}
	for _, test := range []struct {
		token, serviceToken string
		want                int
	}{
		{"expired", "service" + project, 200},
		{"expired", "", 401},
		{"expired", "expired", 401},
		{"expired", "admin" + project, 401},
		{"expired", "service malformed", 503},
		{"unknown", "service" + project, 401},
		{"", "service" + project, 401},
		{"member" + project, "unknown", 200},
	} {
		(&session{c, test.token}).expect(test.want, "GET /volume/v3/volumes", "", "X-Service-Token: "+test.serviceToken)
	}
	testHiddenVolume(&session{c, "member" + project})
	isDown.Store(true)
	cached := &session{c, "Member" + project}
	cached.expect(200, "GET /share/v2/shares", "")
	(&session{c, "reader" + project}).expect(503, "GET /share/v2/shares", "")
	_, err := c.api.Users().DeleteUser(t.Context(), &pb.DeleteUserRequest{Name: "openstack"})
	c.must(err)
	cached.expect(503, "GET /share/v2/shares", "")
}

// Nova lets the administrator of any project reboot any instance, and drops a disk after a 404.
func testHiddenVolume(owner *session) {
	const elsewhere = ` "project": {"id": "p2"}, "is_admin_project": false`
	admin, member := &session{owner.cloud, "admin" + elsewhere}, &session{owner.cloud, "member" + elsewhere}
	volume := owner.createVolume("root")
	attachment := "/volume/v3/attachments/" + owner.expect(200, "POST /volume/v3/attachments", fmt.Sprintf(`{"attachment": {"volume_uuid": %q}}`, volume)).get("attachment.id")
	for _, request := range []string{"GET " + attachment, "DELETE " + attachment, "GET /volume/v3/volumes/" + volume} {
		admin.expect(403, request, "")
		member.expect(404, request, "")
	}
	owner.expect(200, "DELETE "+attachment, "")
	admin.expect(404, "GET "+attachment, "")
}
