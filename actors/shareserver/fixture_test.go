package shareserver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/actors/wake"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/fileserver/directory"
	"github.com/cairn-storage/cairn/internal/fileserver/sandbox"
	"github.com/cairn-storage/cairn/internal/seal"
	"github.com/cairn-storage/cairn/internal/testkit/networktest"
)

const unusedDelay = 10 * time.Minute

// fixture is a state machine with the actors of two nodes. Its sandboxes are fakes, so that tests
// can make each call fail or hang in virtual time. The system tests use real ones.
type fixture struct {
	*testing.T
	machine *fsm.Machine
	key     seal.Key
	actors  map[cairn.NodeID]*Actor
	ports   *fakePorts

	applying sync.Mutex
	mu       sync.Mutex
	boxes    []*fakeSandbox
	// hooks, by the name of a call, run before the call and can fail it.
	hooks   map[string]func(context.Context) error
	joins   int
	warning error    // the last one that an actor passed on
	left    []string // identities with which servers left the domain
}

// run runs a test with share a, whose replicas are on n1 and n2, in a network with a domain.
func run(t *testing.T, test func(*fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{T: t, machine: fsm.New(), key: []byte("key"), actors: make(map[cairn.NodeID]*Actor), hooks: make(map[string]func(context.Context) error)}
		f.ports = &fakePorts{f: f, ids: make(map[cairn.ShareServerID]string)}
		hash := make([]byte, 32)
		f.mustApply(&fsm.InitCluster{Cluster: cairn.Cluster{ID: "c", Name: "c", CAFingerprint: strings.Repeat("0", 64)}, Admin: cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01"}},
			&fsm.CreateJoinToken{Token: cairn.JoinToken{ID: "t", Node: "n2", Name: "n2", SecretHash: hash, ExpiresAt: 1 << 62}},
			&fsm.ConsumeJoinToken{ID: "t", SecretHash: hash, KeyHash: hash},
			&fsm.CreateType{Type: cairn.ShareType{Name: "auto", Format: cairn.FormatFiles, Replication: cairn.ReplicationDR, Failover: cairn.FailoverAuto, Snapshots: true, MountSnapshots: true}})
		for _, id := range []cairn.NodeID{"n1", "n2"} {
			f.mustApply(&fsm.RegisterNode{Node: cairn.Node{ID: id, Name: string(id), Address: "a", CommandVersion: 1}}, &fsm.RegisterPools{Node: id, Pools: []cairn.Pool{{
				ID: cairn.MakePoolID(id, "p"), Node: id, Name: "p", Driver: "dir", Total: 1 << 40, OverSubscriptionPercent: 100, Capabilities: []cairn.Capability{cairn.CapReplicate, cairn.CapSnapshot},
			}}})
			defer f.startNode(id)()
		}
		f.mustApply(networktest.Setup(f.View())...)
		f.mustApply(&fsm.CreateSecurityService{Service: cairn.SecurityService{
			ID: "ad", Project: cairn.DefaultProject, Details: cairn.Details{Name: "ad"}, Kind: cairn.SecurityActiveDirectory, SealedPassword: f.sealPassword("right"),
		}}, &fsm.UpdateShareNetwork{ID: networktest.Network, Attach: []cairn.SecurityServiceID{"ad"}})
		test(f)
	})
}

func (f *fixture) startNode(id cairn.NodeID) (stop func()) {
	runtime := actors.New(actors.Config{Logger: slog.New(slog.DiscardHandler)})
	actor := New(Config{
		Node: id, Cluster: f, Key: f.key, Ports: f.ports, Guard: &replica.Guard{Node: id, Viewer: f, LeaseValid: func() bool { return true }},
		Support: networktest.Support(), UnusedDelay: unusedDelay, ExportsChanged: func() {},
		RemoveState: func(func(cairn.ShareServerID) bool) error { return nil },
		Start:       func(ctx context.Context, spec sandbox.Spec) (Sandbox, error) { return f.startSandbox(ctx, id, spec) },
		Warn: func(_ cairn.ShareServerID, warning error) {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.warning = warning
		},
		Wake: func(key actors.Key) {
			if key.Kind == cairn.KindShareServer {
				runtime.Wake(key)
			}
		},
	})
	f.actors[id] = actor
	runtime.Handle(cairn.KindShareServer, actor)
	ctx, cancel := context.WithCancel(f.Context())
	go (&wake.Dispatcher{
		Node: id, Machine: f.machine, Sources: []wake.Source{actor.KeysToWake}, Observers: []func(*fsm.View, []fsm.Change){actor.Interrupt}, Wake: runtime.Wake,
	}).Run(ctx)
	return func() {
		cancel()
		_ = runtime.Close(ctx) // The cancelled context interrupts the calls that a test has left hanging.
		synctest.Wait()
		for _, box := range f.running() {
			box.exit()
		}
	}
}

func (f *fixture) View() *fsm.View                             { return f.machine.View() }
func (f *fixture) ReadView(context.Context) (*fsm.View, error) { return f.View(), nil }

func (f *fixture) Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error) {
	if err := f.runHook(ctx, "apply"); err != nil {
		return fsm.Result{}, err
	}
	return f.apply(meta, c), nil
}

func (f *fixture) apply(meta fsm.Meta, c fsm.Command) fsm.Result {
	f.applying.Lock()
	defer f.applying.Unlock()
	return f.machine.Apply(f.View().Index()+1, fsm.Encode(meta, c))
}

// mustApply applies commands, and lets the actors react to them.
func (f *fixture) mustApply(commands ...fsm.Command) {
	f.Helper()
	for _, c := range commands {
		result := f.apply(fsm.Meta{At: time.Now().UnixNano(), Actor: "user/admin"}, c)
		if err := errors.Join(append(result.Each, result.Err)...); err != nil {
			f.Fatalf("%T: %v", c, err)
		}
	}
	advanceTime(10 * time.Millisecond)
}

func advanceTime(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (f *fixture) sealPassword(password string) []byte {
	sealed, err := f.key.Seal(seal.ServicePassword, "ad", []byte(password))
	if err != nil {
		f.Fatal(err)
	}
	return sealed
}

// createShare creates an available share with replicas on the nodes, and returns its server's ID.
func (f *fixture) createShare(name string, nodes ...cairn.NodeID) cairn.ShareServerID {
	f.Helper()
	c := &fsm.CreateShare{Share: cairn.Share{ID: cairn.ShareID(name), Project: cairn.DefaultProject, Name: name, Format: cairn.FormatFiles, Type: "auto", Size: 1 << 20}}
	for _, node := range nodes {
		c.Replicas = append(c.Replicas, fsm.Placement{ID: cairn.ReplicaID(name + string(node)), Pool: cairn.MakePoolID(node, "p")})
	}
	f.mustApply(networktest.InNetwork(c))
	f.reportReplicas()
	return f.View().Share(c.Share.ID).Server
}

// reportReplicas reports the desired state of all replicas, often enough to finish a promotion.
func (f *fixture) reportReplicas() {
	f.Helper()
	for range 5 {
		for r := range f.View().Replicas() {
			r = f.View().Replica(r.ID)
			have := cairn.ReplicaHave{Presence: r.Want.Presence, Size: r.Want.Size, InSync: r.Role == cairn.RoleStandby, Synced: r.Want.SyncTo}
			if r.Want.Sealed {
				have.Sealed = "last"
			}
			f.mustApply(&fsm.ReportReplica{Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: have})
		}
	}
}

// export exports the active replica of a share through the router of its node.
func (f *fixture) export(name cairn.ShareID) error {
	share := f.View().Share(name)
	active := f.View().Replica(share.Active)
	ctx, cancel := context.WithTimeout(f.Context(), 5*time.Second)
	defer cancel()
	_, err := f.router(active.Node).Export(ctx, drivers.ExportSpec{ID: drivers.ExportID{Replica: active.ID}, Share: name, Epoch: active.Epoch, Server: share.Server})
	return err
}

func (f *fixture) mustExport(shares ...cairn.ShareID) {
	f.Helper()
	for _, share := range shares {
		if err := f.export(share); err != nil {
			f.Fatal(err)
		}
	}
}

func (f *fixture) mustUnexport(node cairn.NodeID, replica cairn.ReplicaID) {
	f.Helper()
	if err := f.router(node).Unexport(f.Context(), drivers.ExportID{Replica: replica}); err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) router(node cairn.NodeID) *Router {
	return f.actors[node].Router(cairn.ProtocolSMB, ownExporter{})
}

// ownExporter is the node's own exporter, which has no exports and panics on any other call.
type ownExporter struct{ drivers.Exporter }

func (ownExporter) Exports(context.Context) ([]drivers.ExportSpec, error) { return nil, nil }

func (f *fixture) wantExports(node cairn.NodeID, want ...cairn.ShareID) {
	f.Helper()
	specs, err := f.router(node).Exports(f.Context())
	var got []cairn.ShareID
	for _, spec := range specs {
		got = append(got, spec.Share)
	}
	if err != nil || !slices.Equal(got, want) {
		f.Errorf("node %s exports %v, %v; want %v", node, got, err, want)
	}
}

// wantServer checks a server's status and fault, and on which nodes its sandboxes run.
func (f *fixture) wantServer(id cairn.ShareServerID, status cairn.ServerStatus, fault string, nodes ...cairn.NodeID) {
	f.Helper()
	var got []cairn.NodeID
	for _, box := range f.running() {
		if box.spec.ID == id {
			got = append(got, box.node)
		}
	}
	row := f.View().ShareServer(id)
	if row == nil && status == "" && len(got) == 0 {
		return
	}
	if row == nil || row.Status() != status || !strings.Contains(row.Fault.Message, fault) || !slices.Equal(got, nodes) {
		f.Fatalf("server %+v runs on %v; want %q with fault %q on %v", row, got, status, fault, nodes)
	}
}

func (f *fixture) setHook(call string, hook func(context.Context) error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.hooks[call] = hook
}

func (f *fixture) runHook(ctx context.Context, call string) error {
	f.mu.Lock()
	hook := f.hooks[call]
	f.mu.Unlock()
	if hook == nil {
		return nil
	}
	return hook(ctx)
}

func hang(ctx context.Context) error {
	<-ctx.Done()
	return cairn.ErrTimeout
}

func fail(message string) func(context.Context) error {
	return func(context.Context) error { return errors.New(message) }
}

func (f *fixture) running() []*fakeSandbox {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.boxes)
}

// startSandbox fails the test if another sandbox answers the same addresses.
func (f *fixture) startSandbox(ctx context.Context, node cairn.NodeID, spec sandbox.Spec) (Sandbox, error) {
	if err := spec.Verify(ctx); err != nil {
		return nil, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, other := range f.boxes {
		if slices.Equal(other.spec.Addresses, spec.Addresses) && f.View().Node(other.node).State == cairn.NodeUp {
			f.Errorf("nodes %s and %s both answer %v", node, other.node, spec.Addresses)
		}
	}
	box := &fakeSandbox{f: f, node: node, spec: spec, done: make(chan struct{}), exports: make(map[drivers.ExportID]drivers.ExportSpec), pauses: make(map[*time.Time]bool)}
	f.boxes = append(f.boxes, box)
	return box, nil
}

type fakeSandbox struct {
	f       *fixture
	node    cairn.NodeID
	spec    sandbox.Spec
	done    chan struct{}
	exports map[drivers.ExportID]drivers.ExportSpec // guarded by f.mu
	pauses  map[*time.Time]bool                     // when each pause ends; guarded by f.mu
}

func (s *fakeSandbox) Withhold(_ context.Context, limit time.Duration) (func(context.Context) error, error) {
	s.f.mu.Lock()
	defer s.f.mu.Unlock()
	end := new(time.Now().Add(limit))
	s.pauses[end] = true
	return func(context.Context) error {
		s.f.mu.Lock()
		defer s.f.mu.Unlock()
		delete(s.pauses, end)
		return nil
	}, nil
}

func (s *fakeSandbox) wantPaused(when string, want bool) {
	s.f.Helper()
	s.f.mu.Lock()
	defer s.f.mu.Unlock()
	if got := slices.ContainsFunc(slices.Collect(maps.Keys(s.pauses)), func(end *time.Time) bool { return end.After(time.Now()) }); got != want {
		s.f.Errorf("%s: clients are paused: %v, want %v", when, got, want)
	}
}

func (s *fakeSandbox) Exporter(cairn.Protocol) drivers.Exporter { return s }
func (s *fakeSandbox) Check(ctx context.Context) error          { return s.f.runHook(ctx, "check") }
func (s *fakeSandbox) Done() <-chan struct{}                    { return s.done }

// Configure joins the domain unless it gets an identity.
func (s *fakeSandbox) Configure(ctx context.Context, config directory.Config) ([]byte, error) {
	if err := s.f.runHook(ctx, "configure"); err != nil || config.Identity != nil {
		return config.Identity, err
	}
	if config.Services[0].Password != "right" {
		return nil, fmt.Errorf("the password is wrong: %w", cairn.ErrNotFound)
	}
	s.f.mu.Lock()
	defer s.f.mu.Unlock()
	s.f.joins++
	return fmt.Append(nil, "machine secret ", s.f.joins), nil
}

func (s *fakeSandbox) Leave(ctx context.Context, config directory.Config) error {
	if err := s.f.runHook(ctx, "leave"); err != nil {
		return err
	}
	s.f.mu.Lock()
	defer s.f.mu.Unlock()
	s.f.left = append(s.f.left, string(config.Identity))
	return nil
}

func (s *fakeSandbox) Stop(ctx context.Context) error {
	err := s.f.runHook(ctx, "stop")
	if err == nil {
		s.exit()
	}
	return err
}

func (s *fakeSandbox) exit() {
	s.f.mu.Lock()
	defer s.f.mu.Unlock()
	if at := slices.Index(s.f.boxes, s); at >= 0 {
		s.f.boxes = slices.Delete(s.f.boxes, at, at+1)
		close(s.done)
	}
}

// Export takes effect even if its hook fails, like a call whose response is lost.
func (s *fakeSandbox) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	s.f.mu.Lock()
	s.exports[spec.ID] = spec
	s.f.mu.Unlock()
	return nil, s.f.runHook(ctx, "export "+string(spec.Share))
}

func (s *fakeSandbox) Unexport(_ context.Context, id drivers.ExportID) error {
	s.f.mu.Lock()
	defer s.f.mu.Unlock()
	delete(s.exports, id)
	return nil
}

func (s *fakeSandbox) Exports(ctx context.Context) ([]drivers.ExportSpec, error) {
	err := s.f.runHook(ctx, "exports")
	s.f.mu.Lock()
	defer s.f.mu.Unlock()
	return slices.Collect(maps.Values(s.exports)), err
}

func (s *fakeSandbox) Fence(ctx context.Context, id cairn.ReplicaID, _ uint64) error {
	return s.Unexport(ctx, drivers.ExportID{Replica: id})
}
