package fence

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

func TestCheckPortsRejectsUnfilteredPorts(t *testing.T) {
	for name, tt := range map[string]struct {
		ports   string
		wantErr string // expected error text; "" if the packet filter covers all ports
	}{
		"gate port on IPv4 and IPv6": {"tcp 2049\ntcp 2049\n", ""},
		"gate port on TCP and UDP":   {"udp 2049\ntcp 2049\n", ""},
		"server is down":             {"", ""},
		"additional port":            {"tcp 2049\ntcp 20490\n", `tcp port "20490"`},
		"only another port":          {"udp 2050\n", `udp port "2050"`},
		"RDMA":                       {"rdma 20049\ntcp 2049\n", `rdma port "20049"`},
		"RDMA on the gate port":      {"rdma 2049\n", `rdma port "2049"`},
		"malformed line":             {"tcp\n", `tcp port ""`},
	} {
		t.Run(name, func(t *testing.T) {
			g := &Gate{Runner: newFakeNetfilter(), Table: "cairn_nfs", Port: 2049, Ports: filepath.Join(t.TempDir(), "portlist")}
			if err := g.CheckPorts(); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("no server: %v, want fs.ErrNotExist", err)
			}
			if err := g.Check(t.Context()); err != nil {
				t.Errorf("Check() before the server has started = %v", err)
			}
			if err := os.WriteFile(g.Ports, []byte(tt.ports), 0o600); err != nil {
				t.Fatal(err)
			}
			for what, err := range map[string]error{"ports": g.CheckPorts(), "fitness": g.Check(t.Context())} {
				if tt.wantErr == "" && err != nil || tt.wantErr != "" && (!errors.Is(err, cairn.ErrNotSupported) || !strings.Contains(err.Error(), tt.wantErr)) {
					t.Errorf("%s: %v, want %q", what, err, tt.wantErr)
				}
			}
		})
	}
}

// Export must fail if the server has started to listen on a port that the packet filter does not
// cover.
func TestExportFailsWithUnfilteredPort(t *testing.T) {
	w := newFakeNode(t)
	w.setActiveEpoch("r1", 1)
	w.leaseExpiry = time.Now().Add(time.Hour)
	w.startProcess()
	w.exporter.config.Gate.Ports = filepath.Join(t.TempDir(), "portlist")
	export := func(ports string) error {
		if err := os.WriteFile(w.exporter.config.Gate.Ports, []byte(ports), 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := w.exporter.Export(t.Context(), newFencedSpec("r1", 1))
		return err
	}
	if err := export("tcp 2049\ntcp 20490\n"); !errors.Is(err, cairn.ErrNotSupported) || len(w.exports) != 0 {
		t.Errorf("%v, exports %v", err, w.exports)
	}
	if err := export("tcp 2049\n"); err != nil || len(w.exports) != 1 {
		t.Errorf("%v, exports %v", err, w.exports)
	}
}

// If the server starts to listen on a port that the packet filter does not cover, only the fenced
// exports are removed, with retries if necessary. They can be exported again once the port is gone.
func TestUnfilteredPortRemovesFencedExports(t *testing.T) {
	w := newFakeNode(t)
	w.setActiveEpoch("r1", 1)
	w.leaseExpiry = time.Now().Add(time.Hour)
	w.startProcess()
	ports := filepath.Join(t.TempDir(), "portlist")
	w.exporter.config.Gate.Ports = ports
	listen := func(list string) {
		t.Helper()
		if err := os.WriteFile(ports, []byte(list), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	plain := newFencedSpec("r2", 1)
	plain.Fenced = false
	listen("tcp 2049\n")
	for _, spec := range []drivers.ExportSpec{newFencedSpec("r1", 1), plain} {
		if _, err := w.exporter.Export(t.Context(), spec); err != nil {
			t.Fatal(err)
		}
	}
	w.exporter.reconcileFilterAndAddresses(t.Context())
	if len(w.exports) != 2 || !w.filter.passesTraffic() {
		t.Fatalf("before: %v", w.exports)
	}
	listen("tcp 2049\ntcp 20490\n")
	w.failUnexport = true
	w.exporter.reconcileFilterAndAddresses(t.Context())
	if w.filter.passesTraffic() {
		t.Error("the gate is open although clients can bypass it")
	}
	w.failUnexport = false
	w.exporter.reconcileFilterAndAddresses(t.Context())
	if _, served := w.exports[newFencedSpec("r1", 1).ID]; served || len(w.exports) != 1 {
		t.Errorf("exports after an uncovered port appeared: %v", w.exports)
	}
	if _, err := w.exporter.Export(t.Context(), newFencedSpec("r1", 1)); !errors.Is(err, cairn.ErrNotSupported) {
		t.Errorf("Export with an uncovered port = %v", err)
	}
	listen("tcp 2049\n")
	w.exporter.reconcileFilterAndAddresses(t.Context())
	if _, err := w.exporter.Export(t.Context(), newFencedSpec("r1", 1)); err != nil || len(w.exports) != 2 {
		t.Errorf("Export after the uncovered port closed = %v, exports %v", err, w.exports)
	}
}
