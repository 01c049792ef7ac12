package replica

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/webdav"
	"github.com/cairn-storage/cairn/fsm"
)

const (
	node1   cairn.NodeID = "node-1"
	poolOne cairn.PoolID = "node-1/data"
	mib                  = int64(1) << 20
)

// testState is a real state machine without a Raft log. It implements Applier and Viewer.
type testState struct {
	mu      sync.Mutex
	machine *fsm.Machine
	index   uint64
	tokens  int
	reports int
}

func newTestState(t testing.TB, caps []cairn.Capability) *testState {
	s := &testState{machine: fsm.New()}
	s.mustApply(t, &fsm.InitCluster{
		Cluster: cairn.Cluster{ID: "cluster-1", Name: "test", CAFingerprint: strings.Repeat("0", 64)},
		Admin:   cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01"},
	})
	s.mustApply(t, &fsm.RegisterNode{Node: cairn.Node{ID: node1, Name: "n1", Address: "127.0.0.1:1", HTTPAddress: "127.0.0.1:2", CommandVersion: fsm.CurrentVersion}})
	s.mustApply(t, &fsm.RegisterPools{Node: node1, Pools: []cairn.Pool{{
		ID: poolOne, Node: node1, Name: "data", Driver: "dir", Total: 1 << 40, OverSubscriptionPercent: 100,
		Capabilities: caps, Protocols: []cairn.Protocol{cairn.ProtocolWebDAV},
	}}})
	return s
}

func (s *testState) View() *fsm.View                             { return s.machine.View() }
func (s *testState) ReadView(context.Context) (*fsm.View, error) { return s.machine.View(), nil }

func (s *testState) Apply(_ context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error) {
	data := fsm.Encode(meta, c)
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, ok := c.(*fsm.ReportReplica); ok {
		s.reports++
	}
	s.index++
	return s.machine.Apply(s.index, data), nil
}

// tryApply applies a command on behalf of a user and returns its error.
func (s *testState) tryApply(c fsm.Command) error {
	s.tokens++
	result, err := s.Apply(context.Background(), fsm.Meta{Token: fmt.Sprint("token-", s.tokens), At: int64(s.tokens), Actor: "user/admin"}, c)
	return errors.Join(err, result.Err)
}

func (s *testState) mustApply(t testing.TB, c fsm.Command) {
	t.Helper()
	if err := s.tryApply(c); err != nil {
		t.Fatalf("%T: %v", c, err)
	}
}

// fixture is one node with a real dir pool, exporter, state machine and actor. The actor's calls
// pass through a faultInjector, with which a test can fail, block or crash them.
type fixture struct {
	*testing.T
	*testState
	path     string
	faults   *faultInjector
	pool     *dir.Pool
	exporter *webdav.Exporter
	client   *http.Client
	actor    *Actor
	cfg      Config
}

// newFixture returns a node that serves WebDAV over HTTPS.
func newFixture(t *testing.T, edits ...func(*Config)) *fixture {
	f := newOfflineFixture(t, edits...)
	server := httptest.NewUnstartedServer(nil)
	f.exporter = f.newExporter("https://" + server.Listener.Addr().String())
	server.Config.Handler = f.exporter
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug)
	server.TLS = &tls.Config{}
	server.StartTLS()
	t.Cleanup(server.Close)
	f.client = server.Client()
	f.startActor()
	return f
}

// newOfflineFixture returns a node whose exporter does not listen on the network.
func newOfflineFixture(t *testing.T, edits ...func(*Config)) *fixture {
	f := &fixture{T: t, faults: &faultInjector{}, path: filepath.Join(scratchDir(t), "pool")}
	if err := os.Mkdir(f.path, 0o755); err != nil {
		t.Fatal(err)
	}
	f.openPool()
	t.Cleanup(func() { _ = f.pool.Close() })
	f.testState = newTestState(t, drivers.CapabilitiesOf(f.pool))
	f.cfg = Config{Node: node1, Viewer: f.testState, Applier: faultyApplier{f.testState, f.faults}}
	for _, edit := range edits {
		edit(&f.cfg)
	}
	f.exporter = f.newExporter("https://127.0.0.1:7452")
	f.startActor()
	return f
}

// scratchDir returns a temporary directory, in memory if possible. These tests do not depend on
// durability.
func scratchDir(t *testing.T) string {
	parent, err := os.MkdirTemp("/dev/shm", "cairn-replica-")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { _ = os.RemoveAll(parent) })
	return parent
}

func (f *fixture) openPool() {
	f.Helper()
	pool, err := dir.Open(context.Background(), dir.Config{Path: f.path, PoolID: poolOne, Logger: slog.New(slog.DiscardHandler), Step: f.faults.runDiskStep})
	if err != nil {
		f.Fatal(err)
	}
	f.pool = pool
}

func (f *fixture) newExporter(url string) *webdav.Exporter {
	return webdav.New(webdav.Config{
		BaseURL: url, Logger: slog.New(slog.DiscardHandler),
		Guard: &Guard{Node: node1, Viewer: f.testState, LeaseValid: func() bool { return true }},
	})
}

// startActor creates a new actor for the fixture's pool and exporter.
func (f *fixture) startActor() {
	f.cfg.Pools = map[cairn.PoolID]drivers.Pool{poolOne: faultyPool{f.pool, f.faults}}
	f.cfg.Exporters = map[cairn.Protocol]drivers.Exporter{cairn.ProtocolWebDAV: faultyExporter{f.exporter, f.faults}}
	f.actor = New(f.cfg)
}

// restartProcess simulates a restart on the same disk, which loses all memory and exports.
func (f *fixture) restartProcess() {
	f.Helper()
	_ = f.pool.Close()
	*f.faults = faultInjector{}
	f.openPool()
	f.exporter = f.newExporter("https://127.0.0.1:7453")
	f.startActor()
}

// requestShare applies the command that creates a 64 MiB share with the single replica "r-<name>".
func (f *fixture) requestShare(name string, edits ...func(*fsm.CreateShare)) {
	f.Helper()
	f.mustApply(f.T, newCreateShareCommand(name, edits...))
}

func newCreateShareCommand(name string, edits ...func(*fsm.CreateShare)) *fsm.CreateShare {
	c := &fsm.CreateShare{
		Share: cairn.Share{
			ID: cairn.ShareID("s-" + name), Project: cairn.DefaultProject, Name: name, Format: cairn.FormatFiles,
			Protocol: cairn.ProtocolWebDAV, Type: cairn.DefaultType, Size: 64 * mib,
		},
		Replicas: []fsm.Placement{{ID: cairn.ReplicaID("r-" + name), Pool: poolOne}},
	}
	for _, edit := range edits {
		edit(c)
	}
	return c
}

// newAllowCommand returns a command that grants the loopback address access to a share or its
// snapshot.
func newAllowCommand(share, snapshot string, level cairn.AccessLevel) *fsm.AllowAccess {
	return &fsm.AllowAccess{Rule: cairn.AccessRule{
		ID: cairn.RuleID("rule-" + share + snapshot), Share: cairn.ShareID("s-" + share), Snapshot: cairn.SnapshotID(snapshot),
		Kind: cairn.AccessIP, Who: "127.0.0.1", Level: level,
	}}
}

func newSnapshotCommand(share, snapshot string) *fsm.CreateSnapshot {
	return &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: cairn.SnapshotID(snapshot), Share: cairn.ShareID("s-" + share), Name: snapshot}}
}

// reconcileOnce runs one pass for the share's replica.
func (f *fixture) reconcileOnce(name string) error {
	_, err := f.actor.Reconcile(f.Context(), "r-"+name)
	return err
}

// reconcileShareUntilStable runs the share's actor until a pass succeeds and reports nothing.
func (f *fixture) reconcileShareUntilStable(name string) {
	f.Helper()
	if err := reconcileUntilStable(f.Context(), f.actor, f.testState, cairn.ReplicaID("r-"+name)); err != nil {
		f.Fatalf("share %s: %v", name, err)
	}
}

func reconcileUntilStable(ctx context.Context, a *Actor, s *testState, id cairn.ReplicaID) error {
	var err error
	for range 30 {
		before := s.View().Index()
		if _, err = a.Reconcile(ctx, string(id)); err == nil && s.View().Index() == before {
			return nil
		}
	}
	return fmt.Errorf("the replica does not converge: %w", err)
}

func (f *fixture) shareRow(name string) *cairn.Share {
	return f.View().Share(cairn.ShareID("s-" + name))
}
func (f *fixture) replicaRow(name string) *cairn.Replica {
	return f.View().Replica(cairn.ReplicaID("r-" + name))
}

// fileURL returns the URL of a file in the share. It fails the test if the share has no location.
func (f *fixture) fileURL(name, file string) string {
	f.Helper()
	row := f.replicaRow(name)
	if row == nil || len(row.Have.Locations) == 0 {
		f.Fatalf("share %s has no location: %+v", name, row)
	}
	return row.Have.Locations[0].URL + file
}

// doHTTP sends a request and returns the response's status and body.
func (f *fixture) doHTTP(method, url, body string) (int, string) {
	f.Helper()
	ctx, cancel := context.WithTimeout(f.Context(), 20*time.Second)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		f.Fatal(err)
	}
	response, err := f.client.Do(request)
	if err != nil {
		f.Fatal(err)
	}
	defer response.Body.Close()
	data, err := io.ReadAll(response.Body)
	if err != nil {
		f.Fatal(err)
	}
	return response.StatusCode, string(data)
}

func (f *fixture) putFile(name, file, body string) {
	f.Helper()
	if status, text := f.doHTTP(http.MethodPut, f.fileURL(name, file), body); status/100 != 2 {
		f.Fatalf("PUT %s: %d %s", file, status, text)
	}
}

func (f *fixture) expectFile(url, want string) {
	f.Helper()
	if status, text := f.doHTTP(http.MethodGet, url, ""); status != http.StatusOK || text != want {
		f.Fatalf("GET %s: %d %q, want %q", url, status, text, want)
	}
}

// describeObjects lists the pool's objects and snapshots as "r-a @s1 @s2, r-b". A star marks those
// that are not ready.
func describeObjects(t testing.TB, p drivers.Pool) string {
	t.Helper()
	list, err := p.List(context.Background())
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, object := range list {
		name := string(object.ID)
		if !object.Ready {
			name += "*"
		}
		for _, snap := range object.Snapshots {
			name += " @" + string(snap.ID)
			if !snap.Ready {
				name += "*"
			}
		}
		names = append(names, name)
	}
	return strings.Join(names, ", ")
}

func expectFault(t testing.TB, what string, got cairn.Fault, code cairn.FaultCode, text string) {
	t.Helper()
	if got.Code != code || !strings.Contains(got.Message, text) {
		t.Fatalf("%s: fault %q %q, want %q with %q", what, got.Code, got.Message, code, text)
	}
}
