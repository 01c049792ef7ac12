package ganesha_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/ganesha"
)

// These tests run a real Ganesha on this machine and read through libnfs, so they need no kernel
// NFS support.

const (
	replicaID  cairn.ReplicaID  = "0198c000-0000-7000-8000-0000000000a1"
	shareID    cairn.ShareID    = "0198c000-0000-7000-8000-0000000000b1"
	snapshotID cairn.SnapshotID = "0198c000-0000-7000-8000-0000000000c1"
)

// nativeFixture is an exporter with a real Ganesha and a directory to serve.
type nativeFixture struct {
	*testing.T
	ctx    context.Context
	config ganesha.Config
	e      *ganesha.Exporter
	spec   drivers.ExportSpec
}

func newNativeFixture(t *testing.T) *nativeFixture {
	t.Helper()
	for _, program := range []string{"ganesha.nfsd", "nfs-cat", "nfs-cp"} {
		if _, err := exec.LookPath(program); err != nil || os.Geteuid() != 0 {
			t.Skipf("needs root and %s: apt-get install nfs-ganesha nfs-ganesha-vfs libnfs-utils", program)
		}
	}
	// Run in parallel, because the tests mostly wait for grace periods.
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute) // Allow for a busy machine.
	t.Cleanup(cancel)
	n := &nativeFixture{T: t, ctx: ctx, config: ganesha.DefaultConfig()}
	n.config.StateDir = t.TempDir()
	n.config.ServiceAddresses = []netip.Addr{netip.MustParseAddr("127.0.0.1")}
	n.config.Port = freePort(t)
	n.config.Grace = 3 * time.Second
	n.config.Guard, n.config.Logger = allowAllGuard{}, slog.New(slog.NewTextHandler(t.Output(), nil))
	n.spec = drivers.ExportSpec{
		ID: drivers.ExportID{Replica: replicaID}, Share: shareID, Root: t.TempDir(), Epoch: 4, Size: 1 << 30,
		Rules: []cairn.AccessRule{{ID: "r1", Kind: cairn.AccessIP, Who: "127.0.0.1", Level: cairn.AccessRW, State: cairn.RuleActive}},
	}
	n.requireNoError(os.WriteFile(filepath.Join(n.spec.Root, "hello"), []byte("world"), 0o644))
	n.openExporter()
	return n
}

func (n *nativeFixture) openExporter() {
	n.Helper()
	e, err := ganesha.New(n.config)
	n.requireNoError(err)
	n.Cleanup(func() { n.requireNoError(e.Close()) })
	n.e = e
}

// portSerial gives parallel tests distinct ports.
var portSerial atomic.Uint32

// freePort returns an unused port below the ephemeral range.
func freePort(t *testing.T) uint16 {
	t.Helper()
	for range 1000 {
		port := 10000 + (uint32(os.Getpid())*16+portSerial.Add(1))%20000
		if listener, err := net.Listen("tcp", fmt.Sprintf(":%d", port)); err == nil {
			if err := listener.Close(); err != nil {
				t.Fatal(err)
			}
			return uint16(port)
		}
	}
	t.Fatal("no port is free")
	return 0
}

func (n *nativeFixture) requireNoError(err error) {
	n.Helper()
	if err != nil {
		n.Fatal(err)
	}
}

func (n *nativeFixture) mustExport(spec drivers.ExportSpec) cairn.ExportLocation {
	n.Helper()
	at, err := n.e.Export(n.ctx, spec)
	n.requireNoError(err)
	return at[0]
}

// libnfsURL returns the URL of a file in the form that libnfs accepts.
func (n *nativeFixture) libnfsURL(at cairn.ExportLocation, name string) string {
	port := fmt.Sprint(n.config.Port)
	return strings.Replace(at.URL, ":"+port+"/", "/", 1) + "/" + name + "?version=4&nfsport=" + port
}

// readFile reads a file with nfs-cat, and retries during the grace period.
func (n *nativeFixture) readFile(at cairn.ExportLocation, name string) (string, error) {
	for {
		out, err := exec.CommandContext(n.ctx, "nfs-cat", n.libnfsURL(at, name)).CombinedOutput()
		if err == nil {
			return string(out), nil
		}
		if !strings.Contains(string(out), "NFS4ERR_GRACE") || n.ctx.Err() != nil {
			return "", fmt.Errorf("%w: %s", err, out)
		}
	}
}

func (n *nativeFixture) expectFileContent(at cairn.ExportLocation, name, want string) {
	n.Helper()
	if got, err := n.readFile(at, name); err != nil || got != want {
		n.Fatalf("read %s: %q, %v; want %q", name, got, err, want)
	}
}

func (n *nativeFixture) expectReadError(at cairn.ExportLocation, messages ...string) {
	n.Helper()
	_, err := n.readFile(at, "hello")
	for _, message := range messages {
		if err != nil && strings.Contains(err.Error(), message) {
			return
		}
	}
	n.Errorf("read: %v; want one of %v", err, messages)
}

func (n *nativeFixture) listExports() []drivers.ExportSpec {
	n.Helper()
	list, err := n.e.Exports(n.ctx)
	n.requireNoError(err)
	return list
}

type allowAllGuard struct{}

// Check implements drivers.Guard.
func (allowAllGuard) Check(cairn.ReplicaID, uint64) error { return nil }

func TestNativeServesSharesAndSnapshots(t *testing.T) {
	n := newNativeFixture(t)
	if list := n.listExports(); len(list) != 0 {
		t.Fatalf("Exports of a new exporter: %v", list)
	}
	at := n.mustExport(n.spec)
	n.expectFileContent(at, "hello", "world")
	local := filepath.Join(t.TempDir(), "up")
	n.requireNoError(os.WriteFile(local, []byte("bytes"), 0o644))
	if out, err := exec.CommandContext(n.ctx, "nfs-cp", local, n.libnfsURL(at, "up")).CombinedOutput(); err != nil {
		t.Fatalf("write: %v: %s", err, out)
	}
	if got, err := os.ReadFile(filepath.Join(n.spec.Root, "up")); err != nil || string(got) != "bytes" {
		t.Errorf("on disk: %q, %v", got, err)
	}

	frozen := n.spec
	frozen.ID.Snapshot, frozen.ReadOnly, frozen.Root = snapshotID, true, t.TempDir()
	n.requireNoError(os.WriteFile(filepath.Join(frozen.Root, "hello"), []byte("yesterday"), 0o644))
	old := n.mustExport(frozen)
	n.expectFileContent(old, "hello", "yesterday")
	if out, err := exec.CommandContext(n.ctx, "nfs-cp", local, n.libnfsURL(old, "up")).CombinedOutput(); err == nil {
		t.Errorf("write to a snapshot succeeded: %s", out)
	}
	if list := n.listExports(); !reflect.DeepEqual(list, []drivers.ExportSpec{n.spec, frozen}) {
		t.Errorf("Exports: %+v", list)
	}

	other := n.spec
	other.Rules = []cairn.AccessRule{{ID: "r2", Kind: cairn.AccessIP, Who: "10.0.0.0/8", Level: cairn.AccessRW, State: cairn.RuleActive}}
	n.mustExport(other)
	n.expectReadError(at, "NFS4ERR_ACCESS", "NFS4ERR_NOENT", "NFS4ERR_PERM")
	n.mustExport(n.spec)
	n.expectFileContent(at, "hello", "world")
	n.requireNoError(n.e.Unexport(n.ctx, n.spec.ID))
	n.expectReadError(at, "NFS4ERR_NOENT")
	n.expectFileContent(old, "hello", "yesterday")
}

// TestNativeRootChangeKeepsPath exports another root under the same name, as a promotion on the
// same node does.
func TestNativeRootChangeKeepsPath(t *testing.T) {
	n := newNativeFixture(t)
	at := n.mustExport(n.spec)
	n.expectFileContent(at, "hello", "world")
	second := n.spec
	second.ID.Replica, second.Root, second.Epoch = "0198c000-0000-7000-8000-0000000000a2", t.TempDir(), 5
	n.requireNoError(os.WriteFile(filepath.Join(second.Root, "hello"), []byte("moved"), 0o644))
	n.mustExport(second)
	n.expectFileContent(at, "hello", "moved")
	n.requireNoError(n.e.Unexport(n.ctx, second.ID))
	n.expectFileContent(at, "hello", "world")
}

func TestNativeRejectsInvalidSpecs(t *testing.T) {
	n := newNativeFixture(t)
	tests := []struct {
		name   string
		change func(*drivers.ExportSpec)
		want   error
	}{
		{"unenforced size", func(s *drivers.ExportSpec) { s.EnforceSize = true }, cairn.ErrNotSupported},
		{"a standby", func(s *drivers.ExportSpec) { s.ID.Snapshot, s.Standby = "0198c000-0000-7000-8000-0000000000c1", true }, cairn.ErrNotSupported},
		{"a user rule", func(s *drivers.ExportSpec) { s.Rules[0].Kind = cairn.AccessUser }, cairn.ErrNotSupported},
		{"no share", func(s *drivers.ExportSpec) { s.Share = "" }, cairn.ErrInvalid},
		{"root with config syntax", func(s *drivers.ExportSpec) { s.Root = "/\"; } EXPORT {" }, cairn.ErrInvalid},
		{"no root", func(s *drivers.ExportSpec) { s.Root = "/no/such/root" }, cairn.ErrNotFound},
		{"a file", func(s *drivers.ExportSpec) { s.Root = "/etc/passwd" }, cairn.ErrInvalid},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			spec := n.spec
			spec.Rules = append([]cairn.AccessRule(nil), spec.Rules...)
			tt.change(&spec)
			if _, err := n.e.Export(n.ctx, spec); !errors.Is(err, tt.want) {
				t.Errorf("Export: %v; want %v", err, tt.want)
			}
			if list := n.listExports(); len(list) != 0 {
				t.Errorf("Exports: %v", list)
			}
		})
	}
}

// TestNativeUnexportOfRejectedExportDoesNotWait checks that Unexport does not wait for requests of
// an export that Ganesha rejected, here because the file system has no file handles.
func TestNativeUnexportOfRejectedExportDoesNotWait(t *testing.T) {
	n := newNativeFixture(t)
	at := n.mustExport(n.spec)
	spec := n.spec
	spec.ID.Snapshot, spec.Root = snapshotID, "/proc/sys"
	if _, err := n.e.Export(n.ctx, spec); !errors.Is(err, cairn.ErrUnavailable) || !strings.Contains(err.Error(), "has refused") {
		t.Fatalf("Export() = %v; want a rejection", err)
	}
	ctx, cancel := context.WithTimeout(n.ctx, 20*time.Second)
	defer cancel()
	n.requireNoError(n.e.Unexport(ctx, spec.ID))
	n.expectFileContent(at, "hello", "world")
}

// TestNativeRestartAfterKill checks that a killed Ganesha restarts with its exports, which are not
// reported as served in the meantime.
func TestNativeRestartAfterKill(t *testing.T) {
	n := newNativeFixture(t)
	at := n.mustExport(n.spec)
	n.expectFileContent(at, "hello", "world")
	n.killGanesha()
	for served := true; served; { // Wait until the exporter notices the exit.
		served = len(n.listExports()[0].Rules) > 0
		n.requireNoError(n.ctx.Err())
	}
	if _, err := n.e.Export(n.ctx, n.spec); err != nil && (!errors.Is(err, cairn.ErrUnavailable) || !strings.Contains(err.Error(), "killed")) {
		t.Errorf("Export while Ganesha is down: %v; want cairn.ErrUnavailable that says it was killed", err)
	}
	for served := false; !served; {
		served = len(n.listExports()[0].Rules) > 0
		n.requireNoError(n.ctx.Err())
	}
	n.expectFileContent(at, "hello", "world")
}

func (n *nativeFixture) killGanesha() {
	n.Helper()
	pid, err := os.ReadFile(filepath.Join(n.config.StateDir, "ganesha.pid"))
	n.requireNoError(err)
	n.requireNoError(exec.CommandContext(n.ctx, "kill", "-KILL", strings.TrimSpace(string(pid))).Run())
}

func TestNativeRevertsManualConfigEdits(t *testing.T) {
	n := newNativeFixture(t)
	n.mustExport(n.spec)
	path := filepath.Join(n.config.StateDir, "ganesha.conf")
	before, err := os.ReadFile(path)
	n.requireNoError(err)
	for _, edit := range []string{strings.Replace(string(before), "127.0.0.1/32;", "*;", 1), "", "# cairn: {}"} {
		n.requireNoError(os.WriteFile(path, []byte(edit), 0o600))
		if list := n.listExports(); !reflect.DeepEqual(list, []drivers.ExportSpec{n.spec}) {
			t.Errorf("Exports: %+v", list)
		}
		if after, err := os.ReadFile(path); err != nil || string(after) != string(before) {
			t.Errorf("the edit was not undone: %v\n%s", err, after)
		}
	}
}

// TestNativeFenceSurvivesRestart checks that a restarted exporter keeps the fence and serves
// nothing.
func TestNativeFenceSurvivesRestart(t *testing.T) {
	n := newNativeFixture(t)
	at := n.mustExport(n.spec)
	n.requireNoError(n.e.Fence(n.ctx, replicaID, 5))
	n.expectReadError(at, "NFS4ERR_NOENT")
	n.requireNoError(n.e.Close())
	n.openExporter()
	if list := n.listExports(); len(list) != 0 {
		t.Errorf("Exports after a restart: %v", list)
	}
	if _, err := n.e.Export(n.ctx, n.spec); !errors.Is(err, cairn.ErrStale) {
		t.Errorf("Export below the fence after a restart: %v; want cairn.ErrStale", err)
	}
	n.spec.Epoch = 5
	n.expectFileContent(n.mustExport(n.spec), "hello", "world")
}

// TestNativeFenceWorksIfConfigIsUnwritable checks that a fence takes effect even if the
// configuration cannot be written. Ganesha is killed and stays down until the write succeeds.
func TestNativeFenceWorksIfConfigIsUnwritable(t *testing.T) {
	n := newNativeFixture(t)
	at := n.mustExport(n.spec)
	n.expectFileContent(at, "hello", "world")
	path := filepath.Join(n.config.StateDir, "ganesha.conf")
	n.requireNoError(os.Remove(path))
	// Make the configuration unwritable: a rename cannot replace a non-empty directory.
	n.requireNoError(os.MkdirAll(filepath.Join(path, "taken"), 0o700))
	if err := n.e.Fence(n.ctx, replicaID, 5); err == nil {
		t.Error("Fence succeeded although nothing could be written")
	}
	if _, err := n.readFile(at, "hello"); err == nil {
		t.Error("a fenced share was read")
	}
	n.requireNoError(os.RemoveAll(path))
	n.requireNoError(n.e.Fence(n.ctx, replicaID, 5))
	n.spec.Epoch = 5
	for { // Wait for the supervisor to restart Ganesha.
		if _, err := n.e.Export(n.ctx, n.spec); err == nil {
			break
		} else if !errors.Is(err, cairn.ErrUnavailable) {
			t.Fatal(err)
		}
	}
	n.expectFileContent(at, "hello", "world")
}

// TestNativeExportReportsMissingBinary checks that Export reports a missing Ganesha binary clearly.
func TestNativeExportReportsMissingBinary(t *testing.T) {
	n := newNativeFixture(t)
	n.config.Binary = "cairn-no-such-ganesha"
	n.openExporter()
	_, err := n.e.Export(n.ctx, n.spec)
	if !errors.Is(err, cairn.ErrUnavailable) || !strings.Contains(err.Error(), "executable file not found") {
		t.Errorf("Export() = %v; want cairn.ErrUnavailable with the cause", err)
	}
	n.requireNoError(n.e.Unexport(n.ctx, n.spec.ID))
}

// TestNativeRestartAfterHang checks that a hung Ganesha is killed and restarted with its exports.
func TestNativeRestartAfterHang(t *testing.T) {
	n := newNativeFixture(t)
	n.requireNoError(n.e.Close())
	n.config.Silence = 2 * time.Second
	n.openExporter()
	at := n.mustExport(n.spec)
	n.expectFileContent(at, "hello", "world")
	hung := n.e.PID()
	n.requireNoError(exec.CommandContext(n.ctx, "kill", "-STOP", fmt.Sprint(hung)).Run())
	for range time.Tick(10 * time.Millisecond) {
		if n.requireNoError(n.ctx.Err()); n.e.PID() != hung {
			break
		}
	}
	for served := false; !served; {
		served = len(n.listExports()[0].Rules) > 0
		n.requireNoError(n.ctx.Err())
	}
	n.expectFileContent(at, "hello", "world")
}
