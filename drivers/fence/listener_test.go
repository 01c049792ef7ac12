package fence

import (
	"errors"
	"net"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/rawnet"
)

func TestCheckPortOwner(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port := uint16(listener.Addr().(*net.TCPAddr).Port)
	self, notRunning, parent := os.Getpid, func() int { return 0 }, os.Getppid
	if err := CheckPortOwner(port, self); err != nil {
		t.Errorf("CheckPortOwner(own listener) = %v", err)
	}
	for name, own := range map[string]func() int{"server not running": notRunning, "another process": parent, "exited process": func() int { return 1 << 30 }} {
		if err := CheckPortOwner(port, own); !errors.Is(err, cairn.ErrInUse) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if err := listener.Close(); err != nil {
		t.Fatal(err)
	}
	if err := CheckPortOwner(port, notRunning); err != nil {
		t.Errorf("no listener: %v", err)
	}
}

// TestOtherServerOnPortBlocksTraffic checks that the packet filter blocks clients while another
// server listens on the port, and admits them again once Cairn's server is back.
func TestOtherServerOnPortBlocksTraffic(t *testing.T) {
	w := newFakeNode(t)
	w.setActiveEpoch("r1", 1)
	w.leaseExpiry = time.Now().Add(time.Hour)
	w.startProcess()
	var foreign error = cairn.ErrInUse
	w.exporter.config.Foreign = func() error { return foreign }
	if _, err := w.exporter.Export(t.Context(), newFencedSpec("r1", 1)); !errors.Is(err, cairn.ErrInUse) || len(w.exports) != 0 || len(w.filter.tables) != 0 {
		t.Errorf("%v, exports %v", err, w.exports)
	}
	foreign = nil
	if _, err := w.exporter.Export(t.Context(), newFencedSpec("r1", 1)); err != nil || !w.filter.passesTraffic() {
		t.Fatalf("%v", err)
	}
	foreign = cairn.ErrInUse
	// Force the next reconcile to renew the packet filter and check the listener.
	w.exporter.renewAt, w.exporter.checkAt = time.Time{}, time.Time{}
	w.exporter.reconcileFilterAndAddresses(t.Context())
	if w.filter.passesTraffic() {
		t.Error("the gate is open although a foreign server listens")
	}
	w.exporter.reconcileFilterAndAddresses(t.Context())
	if w.filter.passesTraffic() {
		t.Error("the gate reopened although a foreign server still listens")
	}
	foreign = nil
	w.exporter.reconcileFilterAndAddresses(t.Context())
	if !w.filter.passesTraffic() {
		t.Error("the gate did not reopen")
	}
}

func TestListenerSourcesAgree(t *testing.T) {
	if _, err := rawnet.ListListeners(); err != nil { // Both sides would otherwise read /proc.
		t.Skip(err)
	}
	for _, address := range []string{"127.0.0.1:0", "[::1]:0"} {
		t.Run(address, func(t *testing.T) {
			listener, err := net.Listen("tcp", address)
			if err != nil {
				t.Skip(err)
			}
			defer listener.Close()
			port := uint16(listener.Addr().(*net.TCPAddr).Port)
			queried, err := listeningSocketInodes(port)
			if err != nil {
				t.Fatal(err)
			}
			if read, err := readListeners(port); err != nil || len(queried) == 0 || !slices.Contains(read, queried[0]) {
				t.Errorf("sock_diag has %v; /proc has %v, %v", queried, read, err)
			}
		})
	}
}

func TestSlowCheckDoesNotCloseGate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeNode(t)
		w.setActiveEpoch("r1", 1)
		w.leaseExpiry = time.Now().Add(time.Hour)
		w.startProcess()
		w.exporter.config.Lease = func() time.Duration { return 2 * time.Second }
		if _, err := w.exporter.Export(t.Context(), newFencedSpec("r1", 1)); err != nil {
			t.Fatal(err)
		}
		w.exporter.config.Foreign = func() error {
			<-time.After(1200 * time.Millisecond)
			return nil
		}
		for range 200 {
			<-time.After(100 * time.Millisecond)
			if w.exporter.reconcileFilterAndAddresses(t.Context()); !w.filter.passesTraffic() {
				t.Fatalf("the gate has closed: %v", w.exporter.Err())
			}
		}
	})
}
