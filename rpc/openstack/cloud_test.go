package openstack_test

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const password = "correct horse"

// cloud is a real node in this process. It has a dir pool of 100 GiB, and serves shares over WebDAV
// and volumes over NBD.
type cloud struct {
	t      testing.TB
	url    string
	http   *http.Client
	layout *local.Cluster
	server *local.Server  // the node's files
	first  *node.Node     // the node that was started first
	api    *client.Client // Cairn's API, as an administrator
	admin  *session       // the same administrator, in the project "default"
	restic []string       // arguments that select the backup repository, if there is one

	restart func() // stops the first node, and starts it again
}

// startCloud starts a node. extraConfig follows the header [openstack] in its configuration.
func startCloud(t testing.TB, extraConfig ...string) *cloud {
	t.Helper()
	c := startNode(t, extraConfig...)
	_, err := c.api.Accounts().SetPassword(t.Context(), &pb.SetPasswordRequest{Password: password})
	c.must(err)
	c.admin = c.login("admin", "default")
	return c
}

// startNode is like startCloud, but does not log in.
func startNode(t testing.TB, extraConfig ...string) *cloud {
	t.Helper()
	c := &cloud{t: t}
	var err error
	c.layout, err = local.New(local.Config{Dir: t.TempDir(), PoolSize: "100GiB"})
	c.must(err)
	c.server, err = c.layout.Prepare()
	c.must(err)
	text, err := os.ReadFile(c.server.File)
	c.must(err)
	config, err := node.ParseConfig(append(text, "[openstack]\n"+strings.Join(extraConfig, "\n")...))
	c.must(err)
	bundle, err := node.InitCluster(config, "test", 1)
	c.must(err)
	credentials, err := client.ParseConfig(bundle)
	c.must(err)
	shutDown := c.serve(config)
	c.restart = func() {
		shutDown()
		c.http.CloseIdleConnections()
		shutDown = c.serve(config)
		c.await("the node", func() bool {
			_, err := c.api.Tasks().ListTasks(t.Context(), &pb.ListTasksRequest{})
			return err == nil
		})
	}

	c.api, err = client.Dial(credentials)
	c.must(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(credentials.CA)
	c.url, c.http = "https://"+config.HTTP, &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}
	t.Cleanup(func() {
		c.http.CloseIdleConnections()
		c.must(c.api.Close())
	})
	c.await("the pool", func() bool {
		pools, err := c.api.Pools().ListPools(t.Context(), &pb.ListPoolsRequest{})
		return err == nil && len(pools.GetPools()) > 0
	})
	return c
}

// serve runs a node until the test ends or shutDown is called.
func (c *cloud) serve(config node.Config) (shutDown func()) {
	ctx, stop := context.WithCancel(context.Background())
	logger := slog.New(slog.NewTextHandler(c.t.Output(), &slog.HandlerOptions{Level: slog.LevelError}))
	n, err := node.Open(ctx, config, node.Drivers(), logger)
	if err != nil {
		stop()
		c.t.Fatal(err)
	}
	c.first = cmp.Or(c.first, n)
	done := make(chan error)
	go func() { done <- n.Serve(ctx) }()
	shutDown = sync.OnceFunc(func() {
		stop()
		if err := <-done; err != nil && !errors.Is(err, context.Canceled) {
			c.t.Error(err)
		}
	})
	c.t.Cleanup(shutDown)
	return shutDown
}

func (c *cloud) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// await polls until the condition is true.
func (c *cloud) await(what string, condition func() bool) {
	c.t.Helper()
	c.poll(what, func(context.Context) (bool, error) { return condition(), nil })
}

func (c *cloud) poll(what string, condition func(context.Context) (bool, error)) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), 2*time.Minute)
	defer cancel()
	c.must(local.Await(ctx, what, condition))
}

// session makes requests with one token, at the newest microversions unless a header selects
// another.
type session struct {
	*cloud
	token string
}

// member creates a project and a member of it, both with the given name and ID, and logs in.
func (c *cloud) member(name string) *session {
	c.t.Helper()
	c.admin.expect(201, "POST /identity/v3/projects", fmt.Sprintf(`{"project": {"name": %q}}`, name))
	c.admin.expect(201, "POST /identity/v3/users", fmt.Sprintf(`{"user": {"name": %q, "password": %q}}`, name, password))
	_, err := c.api.Accounts().AssignRole(c.t.Context(), &pb.AssignRoleRequest{Grant: &pb.Grant{User: name, Project: name, Role: "member"}})
	c.must(err)
	return c.login(name, name)
}

func (c *cloud) login(user, project string) *session {
	c.t.Helper()
	response := (&session{cloud: c}).expect(201, "POST /identity/v3/auth/tokens", fmt.Sprintf(
		`{"auth": {"identity": {"methods": ["password"], "password": {"user": {"id": %q, "password": %q}}}, "scope": {"project": {"id": %q}}}}`,
		user, password, project))
	return &session{c, response.header.Get("X-Subject-Token")}
}

// response is the result of a request.
type response struct {
	status int
	header http.Header
	body   string
}

// do sends a request such as "GET /share/v2/shares". Headers have the form "Name: value".
func (s *session) do(request, body string, headers ...string) response {
	s.t.Helper()
	method, path, _ := strings.Cut(request, " ")
	r, err := http.NewRequestWithContext(s.t.Context(), method, s.url+path, strings.NewReader(body))
	s.must(err)
	r.Header = http.Header{
		"X-Auth-Token": {s.token}, "Content-Type": {"application/json"}, "X-Openstack-Manila-Api-Experimental": {"True"},
		"X-Openstack-Manila-Api-Version": {"latest"}, "Openstack-Api-Version": {"volume latest"},
	}
	for _, header := range headers {
		name, value, _ := strings.Cut(header, ": ")
		r.Header.Set(name, value)
	}
	got, err := s.http.Do(r)
	s.must(err)
	defer got.Body.Close()
	text, err := io.ReadAll(got.Body)
	s.must(err)
	return response{got.StatusCode, got.Header, string(text)}
}

// expect is like do, but ends the test if the response has another status.
func (s *session) expect(status int, request, body string, headers ...string) response {
	s.t.Helper()
	got := s.do(request, body, headers...)
	if got.status != status {
		s.t.Fatalf("%s %s: got %d %s, want %d", request, body, got.status, got.body, status)
	}
	return got
}

// awaitField polls a resource until a field, such as "share.status", has the value.
func (s *session) awaitField(path, field, want string) {
	s.t.Helper()
	s.poll(path, func(context.Context) (bool, error) {
		if got := s.do("GET "+path, ""); got.get(field) != want {
			return false, fmt.Errorf("got %s, want %s = %s", got.body, field, want)
		}
		return true, nil
	})
}

// awaitGone polls a resource until it does not exist.
func (s *session) awaitGone(path string) {
	s.t.Helper()
	s.awaitField(path, "itemNotFound.code", "404")
}

// get returns the value at a path such as "shares.0.id": a string as it is, and anything else as
// JSON. The last part "#" selects the length of a list. The result is "" if there is no such value.
func (r response) get(path string) string {
	value := json.RawMessage(r.body)
	for key := range strings.SplitSeq(path, ".") {
		var object map[string]json.RawMessage
		var list []json.RawMessage
		index, notIndex := strconv.Atoi(key)
		switch {
		case json.Unmarshal(value, &object) == nil:
			value = object[key]
		case json.Unmarshal(value, &list) != nil:
			return ""
		case key == "#":
			return strconv.Itoa(len(list))
		case notIndex != nil || index >= len(list):
			return ""
		default:
			value = list[index]
		}
	}
	var text string
	if bytes.HasPrefix(value, []byte(`"`)) && json.Unmarshal(value, &text) == nil {
		return text
	}
	return string(value)
}

// createShare creates a share of 1 GiB, waits until it is available, and returns its ID.
func (s *session) createShare(name string) string {
	s.t.Helper()
	id := s.expect(200, "POST /share/v2/shares", fmt.Sprintf(`{"share": {"name": %q, "size": 1, "share_proto": "WEBDAV"}}`, name)).get("share.id")
	s.awaitField("/share/v2/shares/"+id, "share.status", "available")
	return id
}

// createVolume creates a volume of 1 GiB, waits until it is available, and returns its ID.
func (s *session) createVolume(name string) string {
	s.t.Helper()
	id := s.expect(202, "POST /volume/v3/volumes", fmt.Sprintf(`{"volume": {"name": %q, "size": 1}}`, name)).get("volume.id")
	s.awaitField("/volume/v3/volumes/"+id, "volume.status", "available")
	return id
}
