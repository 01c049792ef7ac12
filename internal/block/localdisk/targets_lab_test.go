//go:build lab

package localdisk

import (
	"cmp"
	"context"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/disk"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/iscsi"
	"github.com/cairn-storage/cairn/drivers/iscsi/iscsitest"
	"github.com/cairn-storage/cairn/drivers/lio"
	"github.com/cairn-storage/cairn/drivers/tgt"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// labNode serves one volume to two hosts, with a real target and the kernel's NBD driver.
type labNode struct {
	*testing.T
	exporter *iscsi.Exporter
	spec     drivers.ExportSpec
	file     *os.File
	primary  *testPrimary
	device   *device // the newest one
	at       cairn.ExportLocation
	server   iscsi.Server
	store    iscsi.RegistrationStore
	guard    drivers.Guard // nil permits everything
}

func (n *labNode) must(err error) {
	n.Helper()
	if err != nil {
		n.Fatal(err)
	}
}

// start does what a server does when it starts.
func (n *labNode) start(target string) {
	n.Helper()
	logger := slog.New(slog.NewTextHandler(n.Output(), nil))
	devices, listen := Devices{Node: "n1", Guard: cmp.Or[drivers.Guard](n.guard, &testGuard{}), Logger: logger}, []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:3260")}
	config := iscsi.Config{Portals: listen, Secrets: drivertest.VolumeSecret, Guard: devices.Guard, Logger: logger}
	config.ConnectDevice = func(ctx context.Context, spec drivers.ExportSpec) (iscsi.Device, error) {
		connected, err := devices.Connect(ctx, spec)
		n.device, _ = connected.(*device)
		return connected, err
	}
	var err error
	if target == "lio" {
		config.Server, err = lio.New(n.Context(), lio.Config{Listen: listen, Logger: logger, RemoveDevices: devices.RemoveLeftovers})
	} else {
		config.Server, err = tgt.New(tgt.Config{StateDir: n.TempDir(), Listen: listen, Logger: logger})
	}
	n.must(err)
	n.server, config.Registrations = config.Server, n.store
	n.exporter = iscsi.NewExporter(config)
}

func (n *labNode) export() {
	n.Helper()
	at, err := n.exporter.Export(n.Context(), n.spec)
	n.must(err)
	n.at = at[0]
}

func (n *labNode) exportWithNewPrimary() {
	n.Helper()
	n.primary = &testPrimary{file: n.file}
	n.spec.Primary = n.primary
	n.export()
}

// write writes a sector with FUA in a new session.
func (n *labNode) write(rule cairn.AccessRule) *iscsitest.Session {
	n.Helper()
	session, err := iscsitest.Connect(n.T, n.at, rule)
	n.must(err)
	if status, err := session.Write(uint32(n.spec.Size/512-1), 512, 'a'); status != iscsitest.StatusGood || err != nil {
		n.Fatalf("write: status %#x, %v", status, err)
	}
	return session
}

// expectSilentEnd makes both hosts' writes wait, and checks that end closes their sessions without
// any response.
func (n *labNode) expectSilentEnd(end func()) {
	n.Helper()
	sessions := []*iscsitest.Session{n.write(n.spec.Rules[0]), n.write(n.spec.Rules[1])}
	n.primary.isStopped.Store(true)
	hasResponse := make(chan bool)
	for i, session := range sessions {
		go func() {
			before := session.Responses
			_, _ = session.Write(uint32(1000*i), 512, 'b')
			hasResponse <- session.Responses > before
		}()
	}
	for poll := time.Tick(10 * time.Millisecond); n.device.pending.Load() < 2; <-poll {
	}
	end()
	for range sessions {
		if <-hasResponse {
			n.Error("a host got a response to a write that the primary did not execute")
		}
	}
}

func (n *labNode) expectCalls(want string) {
	n.Helper()
	if got := n.primary.takeCalls(); !strings.HasSuffix(got, want) || want == "" && got != "" {
		n.Errorf("calls of the primary: %q, want %q", got, want)
	}
}

func TestLabTargets(t *testing.T) {
	for _, target := range []string{"lio", "tgt"} {
		t.Run(target, func(t *testing.T) {
			n, rules := &labNode{T: t}, []cairn.AccessRule{drivertest.VolumeRule("web1", cairn.AccessRW), drivertest.VolumeRule("web2", cairn.AccessRW)}
			_, err := tool.NewMachine().Run(t.Context(), tool.Cmd{Name: "modprobe", Args: strings.Fields("-a target_core_mod target_core_file target_core_iblock iscsi_target_mod")})
			n.must(err)
			n.spec = drivers.ExportSpec{
				ID: drivers.ExportID{Replica: "r1"}, Share: "0198c000-0000-7000-8000-0000000000b1", Epoch: 1, Size: 1 << 20, Root: filepath.Join(t.TempDir(), "disk"), Rules: rules,
			}
			n.file, err = os.Create(n.spec.Root)
			n.must(err)
			n.must(n.file.Truncate(2 << 20))
			n.start(target)

			t.Log("the volume becomes synchronous, and grows")
			n.export()
			n.exportWithNewPrimary()
			n.write(rules[0])
			n.expectCalls("write 512 at 1048064; flush")
			n.spec.Size = 2 << 20
			n.export()
			n.write(rules[0])
			n.expectCalls("write 512 at 2096640; flush")

			t.Log("another primary starts")
			n.expectSilentEnd(n.exportWithNewPrimary)

			t.Log("one host is detached")
			n.expectSilentEnd(func() { n.spec.Rules = rules[:1]; n.export() })
			n.primary.isStopped.Store(false)
			n.write(rules[0])
			n.spec.Rules = rules
			n.export()

			if target == "lio" { // tgtd dies with the server.
				t.Log("the server is killed")
				n.expectSilentEnd(func() {
					n.must(n.device.kernel.Close())
					n.must(n.device.lock.Close())
					n.start(target)
				})
				n.exportWithNewPrimary()
			}

			t.Log("the volume stops being synchronous")
			n.expectSilentEnd(func() { n.spec.Primary = nil; n.export() })
			n.primary.takeCalls()
			n.write(rules[0])
			n.expectCalls("")

			t.Log("the server stops")
			n.exportWithNewPrimary()
			n.expectSilentEnd(func() { n.must(n.exporter.Close()) })
			if left, err := disk.FindAll(func(string) bool { return true }); len(left) > 0 || err != nil {
				t.Errorf("devices are left: %v, %v", left, err)
			}
		})
	}
}
