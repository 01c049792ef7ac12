package openstack_test

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// startCloudWithKeystone starts a node that accepts the tokens of the Keystone at url.
func startCloudWithKeystone(t *testing.T, url string) *cloud {
	t.Helper()
	file := filepath.Join(t.TempDir(), "password")
	c := startNode(t, "[openstack.keystone]", fmt.Sprintf("url = %q\npassword_file = %q", url, file), `username = "admin"`, `project = "admin"`, `user = "openstack"`)
	c.must(os.WriteFile(file, []byte(password+"\n"), 0o600))
	_, err := c.api.Accounts().CreateAccount(t.Context(), &pb.CreateAccountRequest{User: &pb.Account{DisplayName: "openstack"}})
	c.must(err)
	_, err = c.api.Accounts().AssignRole(t.Context(), &pb.AssignRoleRequest{Grant: &pb.Grant{User: "openstack", Role: "admin"}})
	c.must(err)
	return c
}

func TestExternalKeystoneAnswers(t *testing.T) {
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
	isDown.Store(true)
	cached := &session{c, "Member" + project}
	cached.expect(200, "GET /share/v2/shares", "")
	(&session{c, "reader" + project}).expect(503, "GET /share/v2/shares", "")
	_, err := c.api.Users().DeleteUser(t.Context(), &pb.DeleteUserRequest{Name: "openstack"})
	c.must(err)
	cached.expect(503, "GET /share/v2/shares", "")
}

// startDebianKeystone starts Debian's python3-keystone on SQLite, and returns its URL.
func startDebianKeystone(t *testing.T) string {
	t.Helper()
	c, dir := &cloud{t: t}, t.TempDir()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	c.must(err)
	socket, err := listener.(*net.TCPListener).File()
	c.must(err)
	c.must(listener.Close())
	defer socket.Close()
	self, err := user.Current()
	c.must(err)
	c.must(os.WriteFile(dir+"/keystone.conf", []byte(strings.ReplaceAll(`[database]
connection = sqlite:///DIR/keystone.db
[identity]
password_hash_rounds = 4
[fernet_tokens]
key_repository = DIR/keys
[fernet_receipts]
key_repository = DIR/keys
`, "DIR", dir)), 0o600))
	for _, args := range [][]string{{"db_sync"}, {"fernet_setup", "--keystone-user", self.Uid, "--keystone-group", self.Gid}, {"bootstrap", "--bootstrap-password", password}} {
		manage := append([]string{"-c", "from keystone.cmd.manage import main; main()", "--config-file", dir + "/keystone.conf"}, args...)
		if out, err := exec.CommandContext(t.Context(), "/usr/bin/python3", manage...).CombinedOutput(); err != nil {
			t.Fatalf("keystone-manage %s: %v\n%s", args[0], err, out)
		}
	}
	ctx, stop := context.WithCancel(context.Background())
	server := exec.CommandContext(ctx, "/usr/bin/python3", "-c", `
from keystone.server import wsgi
from werkzeug.serving import make_server
make_server("127.0.0.1", 0, wsgi.initialize_public_application(), fd=3).serve_forever()`)
	server.Env, server.ExtraFiles, server.Stderr = append(os.Environ(), "OS_KEYSTONE_CONFIG_DIR="+dir), []*os.File{socket}, t.Output()
	c.must(server.Start())
	t.Cleanup(func() {
		stop()
		_ = server.Wait() // It reports that the process was killed.
	})
	return "http://" + listener.Addr().String()
}

func TestDebianKeystone(t *testing.T) {
	if os.Getenv("CAIRN_KEYSTONE") != "1" {
		t.Skip("needs python3-keystone; set CAIRN_KEYSTONE=1")
	}
	keystone := &cloud{t: t, url: startDebianKeystone(t), http: &http.Client{Timeout: 2 * time.Minute}}
	login := func(user, project string) string {
		return (&session{cloud: keystone}).expect(201, "POST /v3/auth/tokens", passwordLogin(user, password, projectScope(project))).header.Get("X-Subject-Token")
	}
	admin := &session{keystone, login("admin", "admin")}
	project := admin.expect(201, "POST /v3/projects", `{"project": {"name": "Web Team"}}`).get("project.id")
	user := admin.expect(201, "POST /v3/users", fmt.Sprintf(`{"user": {"name": "ann", "password": %q}}`, password)).get("user.id")
	admin.expect(204, "PUT /v3/projects/"+project+"/users/"+user+"/roles/"+admin.expect(200, "GET /v3/roles?name=member", "").get("roles.0.id"), "")

	c := startCloudWithKeystone(t, keystone.url+"/v3")
	ann := &session{c, login("ann", "Web Team")}
	id := ann.createShare("data")
	share, err := c.api.Shares().GetShare(t.Context(), &pb.GetShareRequest{Share: id})
	c.must(err)
	if got := share.GetShare(); got.GetProject() != project || got.GetCreator() != user {
		t.Errorf("got project %s and creator %s, want %s and %s", got.GetProject(), got.GetCreator(), project, user)
	}
	ann.expect(404, "GET /share/v2/shares/"+(&session{c, admin.token}).createShare("other"), "")
	revoked := login("ann", "Web Team")
	admin.expect(204, "DELETE /v3/auth/tokens", "", "X-Subject-Token: "+revoked)
	for _, token := range []string{revoked, "garbage"} {
		(&session{c, token}).expect(401, "GET /share/v2/shares", "")
	}
}
