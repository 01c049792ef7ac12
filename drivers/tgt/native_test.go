package tgt

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/iscsi"
	"github.com/cairn-storage/cairn/drivers/iscsi/iscsitest"
)

// requirePrograms skips the test unless the programs are installed.
func requirePrograms(t *testing.T, programs ...string) {
	t.Helper()
	for _, name := range programs {
		if _, err := exec.LookPath(name); err != nil {
			t.Skipf("%v; the packages are tgt, libiscsi-bin, qemu-utils and qemu-block-extra", err)
		}
	}
}

// newServer returns a server with its own loopback port.
func newServer(t *testing.T) (*Server, netip.AddrPort) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	at := listener.Addr().(*net.TCPAddr).AddrPort()
	if err := listener.Close(); err != nil {
		t.Fatal(err)
	}
	dir, err := os.MkdirTemp("", "tgt") // t.TempDir could exceed the limit on socket paths.
	if err != nil {
		t.Fatal(err)
	}
	s, err := New(Config{StateDir: dir, Listen: []netip.AddrPort{at}, Logger: slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelDebug}))})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	return s, at
}

func newExporter(t *testing.T, guard drivers.Guard) (*iscsi.Exporter, *Server) {
	server, at := newServer(t)
	return iscsi.NewExporter(iscsi.Config{
		Server: server, Portals: []netip.AddrPort{at}, Secrets: drivertest.VolumeSecret, Guard: guard, Logger: slog.New(slog.NewTextHandler(t.Output(), nil)),
	}), server
}

// TestNativeConformance runs the exporter conformance suite against a real tgtd, with QEMU as the
// initiator.
func TestNativeConformance(t *testing.T) {
	requirePrograms(t, "tgtd", "qemu-io")
	drivertest.VolumeExporterConformance(t, drivertest.VolumeHarness{
		New: func(t *testing.T, guard drivers.Guard) drivers.Exporter {
			e, _ := newExporter(t, guard)
			return e
		},
		Login: iscsitest.Login,
	})
}

// testTimeout bounds operations that should finish quickly.
const testTimeout = 30 * time.Second

// newVolumeSpec creates a file-backed volume and returns a spec that attaches one host.
func newVolumeSpec(t *testing.T) drivers.ExportSpec {
	t.Helper()
	spec := drivers.ExportSpec{
		ID: drivers.ExportID{Replica: "0198c000-0000-7000-8000-0000000000a1"}, Share: "0198c000-0000-7000-8000-0000000000b1", Epoch: 4, Size: 16 << 20,
		Rules: []cairn.AccessRule{drivertest.VolumeRule("web1", cairn.AccessRW)}, Root: t.TempDir() + "/disk",
	}
	if err := os.WriteFile(spec.Root, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(spec.Root, spec.Size); err != nil {
		t.Fatal(err)
	}
	return spec
}

type allowAllGuard struct{}

func (allowAllGuard) Check(cairn.ReplicaID, uint64) error { return nil }

// TestNativeTgtdRestartRestoresTargets checks that a killed tgtd is restarted with its targets, and
// that the host continues without errors.
func TestNativeTgtdRestartRestoresTargets(t *testing.T) {
	requirePrograms(t, "tgtd", "qemu-io")
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	e, server := newExporter(t, allowAllGuard{})
	spec := newVolumeSpec(t)
	at, err := e.Export(ctx, spec)
	if err != nil {
		t.Fatal(err)
	}
	h, err := iscsitest.Login(t, at[0], spec.Rules[0], drivertest.VolumeSecret(spec.Rules[0].ID))
	if err != nil {
		t.Fatal(err)
	}
	if err := h.Write(ctx, 1, 'a'); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Kill(server.PID(), syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	if err := h.Write(ctx, 2, 'b'); err != nil {
		t.Errorf("write across the restart: %v", err)
	}
	if ok, err := h.Read(ctx, 1, 'a'); !ok || err != nil {
		t.Errorf("data written before the restart is intact: %t, %v", ok, err)
	}
}

// TestNativeEveryLoginGetsResponse checks that a tgtd without volumes closes no connection before
// its login, from the moment at which it listens.
func TestNativeEveryLoginGetsResponse(t *testing.T) {
	requirePrograms(t, "tgtd")
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	e, server := newExporter(t, allowAllGuard{})
	spec := newVolumeSpec(t)
	expectRejection := func(when, target string) {
		at := cairn.ExportLocation{URL: "iscsi://" + server.config.Listen[0].String() + "/" + target}
		var err error = syscall.ECONNREFUSED
		for errors.Is(err, syscall.ECONNREFUSED) && ctx.Err() == nil {
			_, err = iscsitest.Authenticate(t, at, spec.Rules[0])
		}
		if err == nil || !strings.Contains(err.Error(), "status 0203") {
			t.Errorf("login to %s %s: %v, want the status for a missing target", target, when, err)
		}
	}
	var host sync.WaitGroup
	host.Go(func() { expectRejection("while tgtd starts", iscsi.Prefix+"other") })
	_, err := e.Export(ctx, spec)
	host.Wait()
	if err := errors.Join(err, e.Unexport(ctx, spec.ID)); err != nil {
		t.Fatal(err)
	}
	for _, target := range []string{iscsi.TargetsOf(spec.Share)[0], iscsi.Prefix + "placeholder"} {
		expectRejection("after the last volume has left", target)
	}
}

// TestNativeExportFailsIfPortIsInUse checks that Export fails if the port is in use. tgtd itself
// would fall back to all addresses of the machine.
func TestNativeExportFailsIfPortIsInUse(t *testing.T) {
	requirePrograms(t, "tgtd")
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	e, server := newExporter(t, allowAllGuard{})
	taken, err := net.Listen("tcp", server.config.Listen[0].String())
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	if _, err := e.Export(ctx, newVolumeSpec(t)); !errors.Is(err, cairn.ErrUnavailable) || !strings.Contains(err.Error(), "another server") {
		t.Errorf("Export() while another server has the port = %v", err)
	}
}

// TestNativeMutualCHAP checks that the target authenticates itself on request, and reports Cairn's
// INQUIRY data.
func TestNativeMutualCHAP(t *testing.T) {
	requirePrograms(t, "tgtd", "iscsi-inq")
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	e, _ := newExporter(t, allowAllGuard{})
	spec := newVolumeSpec(t)
	at, err := e.Export(ctx, spec)
	if err != nil {
		t.Fatal(err)
	}
	rule := spec.Rules[0]
	chap := cairn.AttachmentCHAP(rule.ID, drivertest.VolumeSecret(rule.ID))
	inquire := func(password string, args ...string) (string, error) {
		location := strings.Replace(at[0].URL, "://", "://"+chap.User+"%"+chap.Password+"@", 1) + "?target_user=" + chap.TargetUser + "&target_password=" + password
		out, err := exec.CommandContext(ctx, "iscsi-inq", append(append([]string{"-i", rule.Initiator}, args...), location)...).CombinedOutput()
		return string(out), err
	}
	for page, want := range map[string][]string{"": {"Vendor:CAIRN", "Product:VOLUME"}, "128": {string(spec.Share)}, "131": {iscsi.DiskOf(spec).NAA}} {
		args := []string{"-e", "1", "-c", page}
		if page == "" {
			args = nil
		}
		out, err := inquire(chap.TargetPassword, args...)
		for _, text := range want {
			if err != nil || !strings.Contains(out, text) {
				t.Errorf("page %q: %v\n%s\nwant %s", page, err, out, text)
			}
		}
	}
	if out, err := inquire(chap.TargetPassword + "x"); err == nil {
		t.Errorf("a target with the wrong password was accepted: %s", out)
	}
}
