package fence

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"sync"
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
			if err := a.Addresses.CheckLapses(time.Hour); err != nil {
				t.Errorf("%s: %v", step.name, err)
			}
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

// passWithLease lets time pass on a node that keeps its lease.
func (w *fakeNode) passWithLease(d time.Duration) {
	for range d / (ttl / 4) {
		w.grantLease()
		time.Sleep(ttl / 4)
	}
	synctest.Wait()
}

func TestLapseIsReported(t *testing.T) {
	const period = time.Minute
	remove := func(w *fakeNode) {
		w.filter.mu.Lock()
		defer w.filter.mu.Unlock()
		clear(w.filter.addrs)
	}
	stall := func(w *fakeNode) {
		var once sync.Once
		w.filter.setBefore(func(script string) {
			if strings.Contains(script, "replace") {
				once.Do(func() { time.Sleep(2 * ttl) })
			}
		})
	}
	for name, test := range map[string]struct {
		disrupt   func(*fakeNode)
		wantLapse bool
	}{
		"no fault":                   {disrupt: func(*fakeNode) {}},
		"election":                   {disrupt: func(*fakeNode) { time.Sleep(3 * ttl) }},
		"another program removes it": {wantLapse: true, disrupt: remove},
		"it does so a renewal later": {wantLapse: true, disrupt: func(w *fakeNode) { w.passWithLease(ttl / 4); remove(w) }},
		"a renewal is late":          {wantLapse: true, disrupt: func(w *fakeNode) { stall(w); w.passWithLease(3 * ttl) }},
		"the process is stalled":     {wantLapse: true, disrupt: func(w *fakeNode) { stall(w); time.Sleep(4 * ttl) }},
	} {
		for kind, start := range map[string]func(*testing.T) (*fakeNode, *Addresses){
			"without a gate": func(t *testing.T) (*fakeNode, *Addresses) {
				w, a := startAddressedExporter(t, nil)
				return w, a.Addresses
			},
			"behind a gate": func(t *testing.T) (*fakeNode, *Addresses) {
				w := newFakeNode(t)
				w.startProcess()
				w.grantLease()
				w.setActiveEpoch("r1", 1)
				if _, err := w.exporter.Export(t.Context(), newFencedSpec("r1", 1)); err != nil {
					t.Fatal(err)
				}
				go w.exporter.Run(t.Context())
				return w, w.exporter.Addresses()
			},
		} {
			t.Run(name+" "+kind, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					w, a := start(t)
					w.passWithLease(ttl)
					test.disrupt(w)
					w.passWithLease(2 * ttl)
					if err := a.CheckLapses(period); (err != nil) != test.wantLapse || !w.filter.hasAddress(address.String()) {
						t.Errorf("CheckLapses() = %v; has the address: %t", err, w.filter.hasAddress(address.String()))
					}
					if w.passWithLease(period); a.CheckLapses(period) != nil {
						t.Error("the lapse is reported for ever")
					}
				})
			})
		}
	}
}

func TestAddressesWithWaitingClientsAreAnnouncedFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const idle, busy = 20, 10
		w, logger := newFakeNode(t), slog.New(slog.DiscardHandler)
		isBusy := func(address netip.Addr) bool { return address.As4()[3] >= 100+idle }
		var mu sync.Mutex
		var allowance int
		counts := make(map[netip.Addr]int)
		a := &AddressedExporter{Exporter: w, Guard: w, Lease: w.remainingLease, Logger: logger, Addresses: &Addresses{
			Runner: w.filter, Logger: logger, HasWaitingClients: isBusy,
			MayAnnounce: func(bool) bool { mu.Lock(); defer mu.Unlock(); return allowance > 0 },
			Announce: func(_ string, address netip.Addr) error {
				mu.Lock()
				defer mu.Unlock()
				if counts[address]++; !isBusy(address) {
					allowance--
				}
				return nil
			},
		}}
		allow := func(n int) { mu.Lock(); defer mu.Unlock(); allowance = n }
		expect := func(when string, wantIdle, wantBusy int) {
			t.Helper()
			mu.Lock()
			defer mu.Unlock()
			for i := range idle + busy {
				address, want := netip.AddrFrom4([4]byte{10, 0, 0, byte(100 + i)}), wantIdle
				if isBusy(address) {
					want = wantBusy
				}
				if counts[address] != want {
					t.Errorf("%s: %s was announced %d times, want %d", when, address, counts[address], want)
				}
			}
		}
		go a.Run(t.Context())
		w.grantLease()
		for i := range idle + busy {
			spec := newFencedSpec(cairn.ReplicaID(fmt.Sprint("r", i)), 2)
			spec.Address = netip.MustParsePrefix(fmt.Sprintf("10.0.0.%d/24", 100+i))
			w.setActiveEpoch(spec.ID.Replica, 2)
			if _, err := a.Export(t.Context(), spec); err != nil {
				t.Fatal(err)
			}
		}
		synctest.Wait()
		expect("at once", 0, 1)
		for range idle {
			allow(1)
			w.passWithLease(ttl)
		}
		expect("after a turn for each", 1, announcements)
		time.Sleep(ttl)
		allow(idle)
		time.Sleep(ttl)
		expect("without a lease", 1, announcements)
	})
}
