package fence

import (
	"errors"
	"log/slog"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
)

// startAddressedExporter exports a volume with a service address on a node that has a lease.
func startAddressedExporter(t *testing.T, unsupported error) (*fakeNode, *AddressedExporter) {
	w, logger := newFakeNode(t), slog.New(slog.DiscardHandler)
	a := &AddressedExporter{
		Exporter: w, Guard: w, Lease: w.remainingLease, Unsupported: unsupported, Logger: logger,
		Addresses: &Addresses{Runner: w.filter, Announce: func(string, netip.Addr) error { return nil }, Logger: logger},
	}
	go a.Run(t.Context())
	w.grantLease()
	w.setActiveEpoch("r1", 1)
	if _, err := a.Export(t.Context(), newFencedSpec("r1", 1)); err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
	return w, a
}

func TestAddressWithoutGateFollowsLeaseAndExport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, a := startAddressedExporter(t, nil)
		pass := func(hasLease bool) {
			for range 8 {
				if hasLease {
					w.grantLease()
				}
				time.Sleep(ttl / 4)
			}
		}
		for _, step := range []struct {
			name       string
			do         func()
			hasAddress bool
		}{
			{"export", func() {}, true},
			{"renewed lease", func() { pass(true) }, true},
			{"expired lease", func() { pass(false) }, false},
			{"new lease", func() { pass(true) }, true},
			{"other epoch", func() { w.setActiveEpoch("r1", 2); pass(true) }, false},
			{"export in that epoch", func() { _, _ = a.Export(t.Context(), newFencedSpec("r1", 2)) }, true},
			{"unexport", func() { _ = a.Unexport(t.Context(), newFencedSpec("r1", 2).ID) }, false},
		} {
			step.do()
			synctest.Wait()
			w.filter.mu.Lock()
			if has := time.Now().Before(w.filter.addrs[address.String()]); has != step.hasAddress {
				t.Errorf("%s: has the address: %t", step.name, has)
			}
			w.filter.mu.Unlock()
		}
	})
}

func TestUnsupportedAddressIsReportedButExportIsServed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, a := startAddressedExporter(t, cairn.ErrDenied)
		if !errors.Is(a.Err(), cairn.ErrDenied) || len(w.exports) != 1 || len(w.filter.addrs) > 0 {
			t.Errorf("error %v, exports %v, addresses %v", a.Err(), w.exports, w.filter.addrs)
		}
	})
}
