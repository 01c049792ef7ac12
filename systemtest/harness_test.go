package systemtest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn/chaos/dav"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/testkit/costs"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// binary is the name of the cairn executable. TestMain builds it and puts it first in PATH.
const binary = "cairn"

// launcher is a script that starts every server and command in an unusual environment.
const launcher = "testdata/environment.sh"

func TestMain(m *testing.M) {
	if len(os.Args) > 3 && os.Args[1] == meteredCommand {
		fmt.Fprintln(os.Stderr, costs.Exec(os.Args[2], os.Args[3:]))
		os.Exit(1)
	}
	flag.Parse()
	if testing.Short() || isInNamespace() {
		os.Exit(m.Run())
	}
	os.Exit(buildBinaryAndRunTests(m.Run))
}

// buildBinaryAndRunTests builds cairn and puts it in PATH. It then calls the run function, which
// runs the tests, and returns its exit code.
func buildBinaryAndRunTests(run func() int) int {
	dir, err := os.MkdirTemp("", "cairn-systemtest-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(dir)
	build := exec.Command("go", "build", "-o", filepath.Join(dir, binary), "../cmd/cairn")
	build.Stdout, build.Stderr = os.Stdout, os.Stderr
	if err := errors.Join(build.Run(), os.Setenv("PATH", dir+":"+os.Getenv("PATH"))); err != nil {
		fmt.Fprintln(os.Stderr, "build of cairn:", err)
		return 1
	}
	return run()
}

// cluster wraps a local cluster with helpers that fail the test on any error.
type cluster struct {
	*local.Cluster
	t *testing.T
}

// startCluster starts n servers, each with a 10 GiB pool, and stops them when the test ends.
func startCluster(t *testing.T, n int) *cluster {
	t.Helper()
	c := newCluster(t)
	if err := c.Start(t.Context(), n); err != nil {
		t.Fatal(err)
	}
	return c
}

// forSubtest returns a view of the cluster that reports failures to t.
func (c *cluster) forSubtest(t *testing.T) *cluster { return &cluster{c.Cluster, t} }

// newCluster creates a cluster that has no servers yet.
func newCluster(t *testing.T) *cluster {
	t.Helper()
	if testing.Short() {
		t.Skip("starts server processes: run without -short")
	}
	return newClusterWithConfig(t, local.Config{Executable: binary})
}

// newClusterWithConfig creates a cluster from cfg that has no servers yet.
func newClusterWithConfig(t *testing.T, cfg local.Config) *cluster {
	t.Helper()
	cfg.Dir, cfg.PoolSize = t.TempDir(), cmp.Or(cfg.PoolSize, "10GiB")
	// The first release cannot cope with the unusual environment that the launcher script sets up.
	if !cfg.FirstRelease {
		cfg.Launcher = launcher
	}
	// The launcher changes the working directory, so the path must be absolute.
	if strings.Contains(cfg.Executable, "/") {
		path, err := filepath.Abs(cfg.Executable)
		if err != nil {
			t.Fatal(err)
		}
		cfg.Executable = path
	}
	inner, err := local.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	c := &cluster{inner, t}
	t.Cleanup(func() {
		if err := inner.Close(); err != nil {
			t.Error(err)
		}
		if t.Failed() {
			c.printLogTails()
		}
	})
	return c
}

// printLogTails prints the last lines of every server's log.
func (c *cluster) printLogTails() {
	const lines = 25
	for _, s := range c.Servers() {
		data, err := os.ReadFile(s.Log)
		if err != nil {
			continue // The server was never started.
		}
		all := strings.Split(strings.TrimSpace(string(data)), "\n")
		c.t.Logf("the end of the log of %s:\n%s", s.Name, strings.Join(all[max(0, len(all)-lines):], "\n"))
	}
}

// cliResult is the output and exit code of a CLI command.
type cliResult struct {
	command string
	stdout  string
	stderr  string // captured only if the command failed
	code    int
	took    time.Duration
}

// runCLI runs a CLI command against all running servers.
func (c *cluster) runCLI(args ...string) cliResult {
	c.t.Helper()
	return c.runCLIAt(nil, args...)
}

// runCLIAt runs a CLI command against the given servers.
func (c *cluster) runCLIAt(servers []*local.Server, args ...string) cliResult {
	c.t.Helper()
	startedAt := time.Now()
	stdout, err := c.RunAt(c.t.Context(), servers, args...)
	return c.newCLIResult(args, string(stdout), err, time.Since(startedAt))
}

// runLocalCommand runs a CLI command that reads a server's configuration file, such as cluster
// init, node join or server.
func (c *cluster) runLocalCommand(stdin string, args ...string) cliResult {
	c.t.Helper()
	// A passphrase costs seconds of processor time, which all parallel clusters compete for.
	ctx, cancel := context.WithTimeout(c.t.Context(), 2*time.Minute)
	defer cancel()
	startedAt := time.Now()
	return c.newCLIResult(args, "", c.RunWithoutClientConfig(ctx, []byte(stdin), args...), time.Since(startedAt))
}

func (c *cluster) newCLIResult(args []string, stdout string, err error, took time.Duration) cliResult {
	c.t.Helper()
	o := cliResult{command: "cairn " + truncateText(strings.Join(args, " ")), stdout: stdout, took: took}
	var exit *tool.ExitError
	switch {
	case err == nil:
	case errors.As(err, &exit):
		o.code, o.stdout, o.stderr = exit.Code, string(exit.Stdout), string(exit.Stderr)
	default:
		c.t.Fatalf("%s: %v", o.command, err)
	}
	return o
}

func truncateText(text string) string {
	if len(text) > 120 {
		return text[:120] + "…"
	}
	return text
}

// mustRun runs a CLI command and fails the test if the command fails. If response is not nil,
// mustRun decodes the JSON output into it.
func (c *cluster) mustRun(response proto.Message, args ...string) {
	c.t.Helper()
	c.mustRunAt(nil, response, args...)
}

// mustRunAt is like mustRun, but contacts only the given servers.
func (c *cluster) mustRunAt(servers []*local.Server, response proto.Message, args ...string) {
	c.t.Helper()
	o := c.runCLIAt(servers, append(args, "-o", "json")...)
	if o.code != 0 {
		c.t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
	}
	if response == nil {
		return
	}
	if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal([]byte(o.stdout), response); err != nil {
		c.t.Fatalf("%s: %v in %s", o.command, err, o.stdout)
	}
}

// expectSuccess fails the test immediately if the command has failed.
func (o cliResult) expectSuccess(t *testing.T) {
	t.Helper()
	if o.code != 0 {
		t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
	}
}

// expectFailure fails the test unless the command exited with the given code, printed nothing on
// stdout, and printed one reasonably short line on stderr that contains all the words.
func (o cliResult) expectFailure(t *testing.T, code int, words ...string) {
	t.Helper()
	if o.code != code {
		t.Errorf("%s: exit %d, want %d: %s%s", o.command, o.code, code, o.stdout, o.stderr)
		return
	}
	if line := strings.TrimSuffix(o.stderr, "\n"); line == "" || strings.Contains(line, "\n") || len(line) > 1200 {
		t.Errorf("%s: stderr is not one line of sensible length: %q", o.command, o.stderr)
	}
	for _, word := range words {
		if !strings.Contains(o.stderr, word) {
			t.Errorf("%s: stderr does not contain %q: %s", o.command, word, o.stderr)
		}
	}
	if o.stdout != "" {
		t.Errorf("%s: failed but printed a result: %s", o.command, o.stdout)
	}
}

// awaitSameState waits until all running servers have the same replicated state, and returns it.
func (c *cluster) awaitSameState() local.State {
	c.t.Helper()
	state, err := c.Agree(c.t.Context())
	if err != nil {
		c.t.Fatal(err)
	}
	return state
}

func (c *cluster) leaderServer() *local.Server {
	c.t.Helper()
	leader, err := c.Leader(c.t.Context())
	if err != nil {
		c.t.Fatal(err)
	}
	return leader
}

// waitUntil polls the condition until it is true, and fails the test after the time limit.
func (c *cluster) waitUntil(limit time.Duration, what string, condition func(ctx context.Context) (bool, error)) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), limit)
	defer cancel()
	if err := local.Await(ctx, what, condition); err != nil {
		c.t.Fatal(err)
	}
}

// mustSucceed fails the test immediately if err is not nil.
func (c *cluster) mustSucceed(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// share is a share together with a WebDAV client that has write access to it.
type share struct {
	*cairnv1.Share
	files *dav.Client
}

// createShare creates a share of the given size and grants the user "tester" write access.
func (c *cluster) createShare(name, size string) share {
	c.t.Helper()
	var created cairnv1.Share
	c.mustRun(&created, "share", "create", name, "--size", size)
	return c.grantAccessAndConnect(&created)
}

// grantAccessAndConnect grants the user "tester" write access to a share and creates a WebDAV
// client for it.
func (c *cluster) grantAccessAndConnect(created *cairnv1.Share) share {
	c.t.Helper()
	name := created.GetName()
	var access cairnv1.AllowAccessResponse
	c.mustRun(&access, "access", "allow", name, "user", "tester", "rw")
	if len(created.GetLocations()) == 0 || !created.GetLocations()[0].GetPreferred() {
		c.t.Fatalf("share %s: locations %v, want the preferred one first", name, created.GetLocations())
	}
	ca, err := c.CA()
	c.mustSucceed(err)
	files, err := dav.New(dav.Config{
		URL: created.GetLocations()[0].GetUrl(), CA: ca, User: "tester", Password: access.GetPassword().GetPassword(),
		Connections: 4, Timeout: 20 * time.Second,
	})
	c.mustSucceed(err)
	c.t.Cleanup(files.Close)
	return share{created, files}
}

// activeServer returns the server that hosts the share's active replica.
func (c *cluster) activeServer(s share) *local.Server { return c.Server(s.GetReplicas()[0].GetNode()) }

func (c *cluster) putFile(s share, name string, content []byte) {
	c.t.Helper()
	c.mustSucceed(s.files.Put(c.t.Context(), name, bytes.NewReader(content), int64(len(content))))
}

func (c *cluster) getFile(s share, name string) []byte {
	c.t.Helper()
	content, err := readDAVFile(c.t.Context(), s.files, name)
	c.mustSucceed(err)
	return content
}

func readDAVFile(ctx context.Context, files *dav.Client, name string) ([]byte, error) {
	body, err := files.Get(ctx, name)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	var content bytes.Buffer
	_, err = content.ReadFrom(body)
	return content.Bytes(), err
}
