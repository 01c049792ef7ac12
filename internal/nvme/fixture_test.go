package nvme

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/export"
	"github.com/cairn-storage/cairn/internal/nvme/initiator"
	"github.com/cairn-storage/cairn/internal/nvme/wire"
)

const (
	testVolume = "0198c000-0000-7000-8000-000000000001"
	testSize   = 1 << 20
	// The hosts. Their names are also the IDs of their rules and their secrets.
	writer, reader = "nqn.2027-01.test:writer", "nqn.2027-01.test:reader"
)

// state implements Cluster and drivers.Guard.
type state struct {
	Subsystem
	paths []Path
	// pending is the Subsystem after the next CatchUp, or nil.
	pending              *Subsystem
	guardErr, catchUpErr error
	isPlain              bool
	takeovers            []string
}

// fixture is a target with one file-backed volume. Hosts connect through in-memory pipes.
type fixture struct {
	testing.TB
	target   *Target
	spec     drivers.ExportSpec
	served   sync.WaitGroup
	stateDir string

	mu    sync.Mutex
	state state
}

func (f *fixture) change(do func(*state)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do(&f.state)
}

func (f *fixture) current() (s state) {
	f.change(func(current *state) { s = *current })
	return s
}

func (f *fixture) Check(cairn.ReplicaID, uint64) error { return f.current().guardErr }
func (*fixture) NodeIndex() int                        { return 0 }

func (f *fixture) Lookup(id cairn.ShareID) Subsystem {
	if id != testVolume {
		return Subsystem{}
	}
	return f.current().Subsystem
}

func (f *fixture) Discover(host string) []Path {
	if host != writer {
		return nil
	}
	return f.current().paths
}

func (f *fixture) CatchUp(context.Context) (err error) {
	f.change(func(s *state) {
		if err = s.catchUpErr; err == nil && s.pending != nil {
			s.Subsystem, s.pending = *s.pending, nil
		}
	})
	return err
}

func (f *fixture) TakeOver(_ context.Context, rule cairn.AccessRule) error {
	f.change(func(s *state) { s.takeovers = append(s.takeovers, rule.Who) })
	return nil
}

func hostRule(nqn string, level cairn.AccessLevel) cairn.AccessRule {
	return cairn.AccessRule{ID: cairn.RuleID(nqn), Kind: cairn.AccessHost, Who: nqn, Initiator: nqn, Level: level, State: cairn.RuleActive}
}

func newFixture(t testing.TB) *fixture {
	f := &fixture{TB: t, stateDir: t.TempDir()}
	f.target = New(Config{
		Config: export.Config{Guard: f, Logger: slog.New(slog.DiscardHandler), StateDir: f.stateDir}, Cluster: f, Portal: netip.MustParseAddrPort("10.0.0.1:4420"),
		Secret: func(id cairn.RuleID) string { return string(id) }, IsPlain: func() bool { return f.current().isPlain },
	})
	f.spec = drivers.ExportSpec{
		ID: drivers.ExportID{Replica: "0198c000-0000-7000-8000-0000000000a1"}, Share: testVolume, Epoch: 4, Size: testSize,
		Root:  filepath.Join(t.TempDir(), "volume"),
		Rules: []cairn.AccessRule{hostRule(writer, cairn.AccessRW), hostRule(reader, cairn.AccessRO)},
	}
	f.must(errors.Join(os.WriteFile(f.spec.Root, nil, 0o600), os.Truncate(f.spec.Root, testSize)))
	f.publish()
	t.Cleanup(func() {
		f.served.Wait()
		f.must(f.target.Unexport(context.Background(), f.spec.ID))
		if len(f.target.controllers) > 0 || !f.target.Memory.TryReserve(f.target.Memory.Limit) {
			t.Error("closed connections have left a controller or reserved memory")
		}
	})
	return f
}

// inBubble runs a test with a fixture in virtual time.
func inBubble(t *testing.T, test func(*fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { test(newFixture(t)) })
}

// publish gives spec to the cluster's state and to the target.
func (f *fixture) publish() {
	f.Helper()
	f.change(func(s *state) { s.Subsystem = Subsystem{f.spec.Size, f.spec.SectorSize, slices.Clone(f.spec.Rules)} })
	_, err := f.target.Export(f.Context(), f.spec)
	f.must(err)
}

func (f *fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

// expect checks the status of a command, apart from DoNotRetry.
func (f *fixture) expect(what string, err error, want wire.Status) {
	f.Helper()
	if got, _ := errors.AsType[wire.Status](err); got&^wire.DoNotRetry != want || want == wire.Success && err != nil {
		f.Errorf("%s: %v, want %v", what, err, want)
	}
}

// pipeEnd gives a pipe the address of a host.
type pipeEnd struct {
	net.Conn
	remote string
}

func (p pipeEnd) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.ParseIP(p.remote)} }

func (f *fixture) dialFrom(address string) func(context.Context) (net.Conn, error) {
	return func(context.Context) (net.Conn, error) {
		host, target := net.Pipe()
		f.served.Go(func() { f.target.ServeConn(f.Context(), pipeEnd{target, address}) })
		return host, nil
	}
}

func (f *fixture) configFor(host string) initiator.Config {
	return initiator.Config{Dial: f.dialFrom("10.0.0.50"), Host: host, Subsystem: cairn.SubsystemNQN(testVolume, cairn.RuleID(host)), Keys: cairn.AttachmentDHCHAP(host)}
}

func (f *fixture) connectWith(config initiator.Config) (*initiator.Controller, error) {
	c, err := initiator.Connect(f.Context(), config)
	if err == nil {
		f.Cleanup(c.Close)
	}
	return c, err
}

func (f *fixture) connect(host string) *initiator.Controller {
	f.Helper()
	c, err := f.connectWith(f.configFor(host))
	f.must(err)
	return c
}

// sector returns a sector that starts with the text.
func sector(text string) []byte { return append([]byte(text), make([]byte, 512-len(text))...) }

func (f *fixture) write(c *initiator.Controller, text string) error {
	return c.Write(f.Context(), sector(text), 0, false)
}

func (f *fixture) checkOnDisk(want string) {
	f.Helper()
	content, err := os.ReadFile(f.spec.Root)
	f.must(err)
	if got := wire.Text(content[:512]); got != want {
		f.Errorf("the volume starts with %q, want %q", got, want)
	}
}

// awaitPath waits for an event after which the path has that state.
func (f *fixture) awaitPath(c *initiator.Controller, wantAccessible bool) {
	f.Helper()
	page, err := c.WaitEvent(f.Context())
	f.must(err)
	if got, err := c.IsAccessible(f.Context()); page != wire.LogANA || got != wantAccessible || err != nil {
		f.Fatalf("after an event of page %#x, the path is accessible: %t, %v; want %t", page, got, err, wantAccessible)
	}
}

// inBackground starts a call, and returns when it has ended or waits.
func inBackground(do func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- do() }()
	synctest.Wait()
	return result
}

// gatedPrimary is a synchronous volume whose changes wait until its gate is closed.
type gatedPrimary struct {
	drivers.Primary
	gate chan struct{}
	// isHung is set if a change cannot be canceled.
	isHung bool

	mu    sync.Mutex
	calls []string
}

func (f *fixture) useGatedPrimary(isHung bool) *gatedPrimary {
	p := &gatedPrimary{gate: make(chan struct{}), isHung: isHung}
	f.spec.Primary = p
	f.publish()
	return p
}

func (p *gatedPrimary) record(ctx context.Context, call string) error {
	if p.isHung {
		ctx = context.WithoutCancel(ctx)
	}
	select {
	case <-p.gate:
	case <-ctx.Done():
		return ctx.Err()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.calls = append(p.calls, call)
	return nil
}

func (p *gatedPrimary) recorded() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.calls)
}

func (p *gatedPrimary) Write(ctx context.Context, data []byte, _ int64) error {
	return p.record(ctx, wire.Text(data))
}

func (p *gatedPrimary) TryWrite(data []byte, _ int64) drivers.PendingWrite {
	return gatedWrite{p, wire.Text(data)}
}

func (p *gatedPrimary) Flush(ctx context.Context) error { return p.record(ctx, "flush") }
func (*gatedPrimary) Losses() uint64                    { return 0 }

type gatedWrite struct {
	primary *gatedPrimary
	text    string
}

func (w gatedWrite) Wait(ctx context.Context) error { return w.primary.record(ctx, w.text) }
