package openstack_test

import (
	"context"
	"flag"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"os/user"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers/drivertest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// servePython runs a server that accepts connections on descriptor 3, and returns its URL.
func servePython(t *testing.T, env string, args ...string) string {
	t.Helper()
	c := &cloud{t: t}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	c.must(err)
	socket, err := listener.(*net.TCPListener).File()
	c.must(err)
	c.must(listener.Close())
	defer socket.Close()
	ctx, stop := context.WithCancel(context.Background())
	server := exec.CommandContext(ctx, "/usr/bin/python3", args...)
	server.Env, server.ExtraFiles, server.Stderr = []string{"PYTHONWARNINGS=ignore", env}, []*os.File{socket}, t.Output()
	server.SysProcAttr, server.WaitDelay = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}, 10*time.Second
	c.must(server.Start())
	t.Cleanup(func() {
		stop()
		_ = server.Wait() // It reports that the process was killed.
	})
	return "http://" + listener.Addr().String()
}

// startDebianKeystone starts Debian's python3-keystone on SQLite, and returns its URL.
func startDebianKeystone(t *testing.T, dir string) string {
	t.Helper()
	c := &cloud{t: t}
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
	// With SQLite's default journal, Keystone waits for its own lock when it creates a service.
	c.must(exec.CommandContext(t.Context(), "/usr/bin/python3", "-c", `import sqlite3, sys; sqlite3.connect(sys.argv[1]).execute("pragma journal_mode=wal")`, dir+"/keystone.db").Run())
	for _, args := range [][]string{
		{"db_sync"}, {"fernet_setup", "--keystone-user", self.Uid, "--keystone-group", self.Gid},
		{"bootstrap", "--bootstrap-password", password, "--bootstrap-region-id", "RegionOne"},
	} {
		manage := append([]string{"-c", "from keystone.cmd.manage import main; main()", "--config-file", dir + "/keystone.conf"}, args...)
		if out, err := exec.CommandContext(t.Context(), "/usr/bin/python3", manage...).CombinedOutput(); err != nil {
			t.Fatalf("keystone-manage %s: %v\n%s", args[0], err, out)
		}
	}
	return servePython(t, "OS_KEYSTONE_CONFIG_DIR="+dir, "-c", `
import logging
from keystone.server import wsgi
from werkzeug.serving import make_server
logging.getLogger("werkzeug").setLevel("WARN")
make_server("127.0.0.1", 0, wsgi.initialize_public_application(), fd=3).serve_forever()`)
}

// existingCloud is a node in a cloud that has Debian's Keystone, Glance and Neutron.
type existingCloud struct {
	*cloud
	keystone      *session // the administrator
	user, project string   // IDs of the member "ann" and her project
	glanceDir     string
	glance        *session // ann
	neutron       *session // ann
	ann           *session
	nova          *nova

	corruptsUploads *atomic.Bool
	glanceDies      *atomic.Bool // the proxy passes only what creates an image
	tokenForGlance  *atomic.Pointer[string]
	keystoneDir     string
}

func (e *existingCloud) login(user, project string) string {
	return e.keystone.expect(201, "POST /v3/auth/tokens", passwordLogin(user, password, projectScope(project))).header.Get("X-Subject-Token")
}

func startExistingCloud(t *testing.T) *existingCloud {
	t.Helper()
	remote := func(url string) *cloud { return &cloud{t: t, url: url, http: &http.Client{Timeout: 2 * time.Minute}} }
	e := &existingCloud{keystoneDir: t.TempDir(), glanceDir: t.TempDir(), nova: startNova(t), corruptsUploads: new(atomic.Bool), glanceDies: new(atomic.Bool), tokenForGlance: new(atomic.Pointer[string])}
	e.keystone = &session{cloud: remote(startDebianKeystone(t, e.keystoneDir))}
	admin, identityURL := e.keystone, e.keystone.url+"/v3"
	glanceURL := servePython(t, "LANG=C.UTF-8", "testdata/serve_glance.py", e.glanceDir, identityURL, "admin", password)
	neutronURL := servePython(t, "LANG=C.UTF-8", "testdata/serve_neutron.py", t.TempDir(), identityURL, "admin", password)
	admin.token = e.login("admin", "admin")
	e.project = admin.expect(201, "POST /v3/projects", `{"project": {"name": "Web Team"}}`).get("project.id")
	e.user = admin.expect(201, "POST /v3/users", fmt.Sprintf(`{"user": {"name": "ann", "password": %q}}`, password)).get("user.id")
	admin.expect(204, "PUT /v3/projects/"+e.project+"/users/"+e.user+"/roles/"+admin.expect(200, "GET /v3/roles?name=member", "").get("roles.0.id"), "")
	self := admin.expect(200, "GET /v3/auth/tokens", "", "X-Subject-Token: "+admin.token)
	role := admin.expect(201, "POST /v3/roles", `{"role": {"name": "service"}}`).get("role.id")
	admin.expect(204, "PUT /v3/projects/"+self.get("token.project.id")+"/users/"+self.get("token.user.id")+"/roles/"+role, "")
	for kind, url := range map[string]string{"identity": identityURL, "image": e.proxyGlance(t, glanceURL), "compute": e.nova.URL + "/v2.1", "network": neutronURL} {
		service := admin.expect(201, "POST /v3/services", fmt.Sprintf(`{"service": {"type": %q}}`, kind)).get("service.id")
		admin.expect(201, "POST /v3/endpoints", fmt.Sprintf(`{"endpoint": {"service_id": %q, "interface": "internal", "region_id": "RegionOne", "url": %q}}`, service, url))
	}
	e.cloud = startCloudWithKeystone(t, identityURL, "[openstack.glance]", fmt.Sprintf("dir = %q", t.TempDir()))
	e.ann = &session{e.cloud, e.login("ann", "Web Team")}
	e.glance, e.neutron = &session{remote(glanceURL), e.ann.token}, &session{remote(neutronURL), e.ann.token}
	return e
}

// with returns the cloud for a subtest.
func (e existingCloud) with(t *testing.T) *existingCloud {
	rebind := func(s *session) *session {
		c := *s.cloud
		c.t = t
		return &session{&c, s.token}
	}
	e.keystone, e.glance, e.neutron, e.ann = rebind(e.keystone), rebind(e.glance), rebind(e.neutron), rebind(e.ann)
	e.cloud = e.ann.cloud
	return &e
}

// enterNetworkNamespace runs the test again in a process that has only a loopback interface, which
// needs root. It returns true in that process.
func enterNetworkNamespace(t *testing.T) bool {
	t.Helper()
	const marker = "CAIRN_TEST_IN_NAMESPACE"
	if os.Getenv(marker) != "" {
		(&cloud{t: t}).must(exec.CommandContext(t.Context(), "ip", "link", "set", "lo", "up").Run())
		return true
	}
	selection := "^" + t.Name() + "$"
	if _, subtests, ok := strings.Cut(flag.Lookup("test.run").Value.String(), "/"); ok {
		selection += "/" + subtests
	}
	child := exec.CommandContext(t.Context(), "/proc/self/exe", drivertest.Verbose, "-test.timeout=15m", "-test.run="+selection)
	child.Env = append(os.Environ(), marker+"=1")
	child.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	out, err := child.CombinedOutput()
	drivertest.Replay(t, out, err)
	return false
}

func TestOpenStackExistingCloud(t *testing.T) {
	if os.Getenv("CAIRN_OPENSTACK") == "" {
		t.Skip("runs Debian's Keystone, Glance and Neutron: use make openstack")
	}
	if !enterNetworkNamespace(t) {
		return
	}
	e := startExistingCloud(t)
	for _, test := range []struct {
		name string
		run  func(*testing.T, *existingCloud)
	}{
		{"tokens", testKeystoneTokens},
		{"access rules", testAccessRules},
		{"expired token at Glance", testExpiredTokenAtGlance},
		{"detach behind Nova", testDetachBehindNova},
		{"volume from an image, and back", testImageRoundTrip},
		{"unsuitable images", testUnsuitableImages},
		{"damaged images", testDamagedImages},
		{"corrupted upload", testCorruptedUpload},
		{"interrupted upload", testInterruptedUpload},
		{"reimage", testReimage},
		{"extension of an attached volume", testExtensionEvent},
		{"Neutron", testNeutron},
		{"image cache", testImageCache},
		{"image cache that lost an entry", testLostCachedImage},
		{"image cache with mirrors", testMirroredImageCache},
	} {
		t.Run(test.name, func(t *testing.T) { test.run(t, e.with(t)) })
	}
}

func testKeystoneTokens(t *testing.T, e *existingCloud) {
	id := e.ann.createShare("data")
	share, err := e.api.Shares().GetShare(t.Context(), &pb.GetShareRequest{Share: id})
	e.must(err)
	if got := share.GetShare(); got.GetProject() != e.project || got.GetCreator() != e.user {
		t.Errorf("got project %s and creator %s, want %s and %s", got.GetProject(), got.GetCreator(), e.project, e.user)
	}
	e.ann.expect(404, "GET /share/v2/shares/"+(&session{e.cloud, e.keystone.token}).createShare("other"), "")
	revoked := e.login("ann", "Web Team")
	e.keystone.expect(204, "DELETE /v3/auth/tokens", "", "X-Subject-Token: "+revoked)
	for _, token := range []string{revoked, "garbage"} {
		(&session{e.cloud, token}).expect(401, "GET /share/v2/shares", "")
	}
}
