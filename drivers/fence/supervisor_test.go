package fence

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/drivers/tool"
)

const ttl = 2 * time.Second

// fakeNode simulates a node: its packet filter, server, lease, and view of the cluster's state.
type fakeNode struct {
	t            *testing.T
	filter       *fakeNetfilter
	exporter     *FencedExporter
	mu           sync.Mutex
	leaseExpiry  time.Time // expiry of the lease
	exports      map[drivers.ExportID]drivers.ExportSpec
	epochs       map[cairn.ReplicaID]uint64 // epochs that the cluster has committed
	known        map[cairn.ReplicaID]uint64 // epochs in this node's possibly stale view
	failUnexport bool                       // makes Unexport fail
	announce     int
}

func newFakeNode(t *testing.T) *fakeNode {
	return &fakeNode{
		t: t, filter: newFakeNetfilter(), exports: map[drivers.ExportID]drivers.ExportSpec{},
		epochs: map[cairn.ReplicaID]uint64{}, known: map[cairn.ReplicaID]uint64{},
	}
}

// startProcess simulates a process start. Only the node's packet filter and exports carry over.
func (w *fakeNode) startProcess() {
	w.t.Helper()
	logger := slog.New(slog.DiscardHandler)
	keeper, err := NewFencedExporter(w.t.Context(), Config{
		Exporter: w, Guard: w, Gate: &Gate{Runner: w.filter, Table: "cairn_nfs", Port: 2049},
		Addresses: &Addresses{Runner: w.filter, Announce: func(string, netip.Addr) error { w.announce++; return nil }, Logger: logger},
		Lease:     w.remainingLease, Settle: w.catchUpWithCluster, Logger: logger,
	})
	if err != nil {
		w.t.Fatal(err)
	}
	w.exporter = keeper
}

func (w *fakeNode) remainingLease() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Until(w.leaseExpiry)
}

func (w *fakeNode) grantLease() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.leaseExpiry = time.Now().Add(ttl)
}

func (w *fakeNode) catchUpWithCluster(context.Context) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for id, epoch := range w.epochs {
		w.known[id] = epoch
	}
	return nil
}

func (w *fakeNode) Check(id cairn.ReplicaID, epoch uint64) error {
	left := w.remainingLease()
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.known[id] != epoch:
		return cairn.ErrStale
	case left <= 0:
		return cairn.ErrUnavailable
	}
	return nil
}

func (w *fakeNode) Export(_ context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	if err := w.Check(spec.ID.Replica, spec.Epoch); err != nil && spec.Fenced {
		return nil, err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.exports[spec.ID] = spec
	return nil, nil
}

func (w *fakeNode) Unexport(_ context.Context, id drivers.ExportID) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.failUnexport {
		return cairn.ErrTimeout
	}
	delete(w.exports, id)
	return nil
}

func (w *fakeNode) Exports(context.Context) ([]drivers.ExportSpec, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	var all []drivers.ExportSpec
	for _, spec := range w.exports {
		all = append(all, spec)
	}
	return all, nil
}

func (w *fakeNode) Fence(context.Context, cairn.ReplicaID, uint64) error { return nil }

// removeStaleExports removes the fenced exports that this node may no longer serve, as the replica
// actors do in production.
func (w *fakeNode) removeStaleExports() {
	specs, _ := w.Exports(w.t.Context())
	for _, spec := range specs {
		if spec.Fenced && w.Check(spec.ID.Replica, spec.Epoch) != nil {
			_ = w.exporter.Unexport(w.t.Context(), spec.ID)
		}
	}
}

// fencingViolations returns the replicas that clients can reach although the lease has expired or
// their epoch is stale.
func (w *fakeNode) fencingViolations() []cairn.ReplicaID {
	if !w.filter.passesTraffic() {
		return nil
	}
	left := w.remainingLease()
	w.mu.Lock()
	defer w.mu.Unlock()
	var all []cairn.ReplicaID
	for id, spec := range w.exports {
		if spec.Fenced && (left <= 0 || w.epochs[id.Replica] != spec.Epoch) {
			all = append(all, id.Replica)
		}
	}
	return all
}

func (w *fakeNode) setActiveEpoch(id cairn.ReplicaID, epoch uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.epochs[id], w.known[id] = epoch, epoch
}

var address = netip.MustParsePrefix("10.0.0.9/24")

func newFencedSpec(id cairn.ReplicaID, epoch uint64) drivers.ExportSpec {
	return drivers.ExportSpec{ID: drivers.ExportID{Replica: id}, Share: "s", Epoch: epoch, Fenced: true, Address: address}
}

func (w *fakeNode) reconcileNTimes(n int) {
	for range n {
		w.exporter.reconcileFilterAndAddresses(w.t.Context())
		time.Sleep(100 * time.Millisecond) // This advances synctest's fake clock.
	}
}

func TestPacketFilterFollowsLeaseAndExports(t *testing.T) {
	for name, scenario := range map[string]func(*testing.T, *fakeNode){
		"unfenced export needs no gate": func(t *testing.T, w *fakeNode) {
			w.startProcess()
			spec := newFencedSpec("r1", 1)
			spec.Fenced = false
			if _, err := w.exporter.Export(t.Context(), spec); err != nil || len(w.filter.tables) != 0 || w.filter.hasAddress("10.0.0.9/24") {
				t.Errorf("%v, tables %v", err, w.filter.tables)
			}
		},
		"no export without a lease": func(t *testing.T, w *fakeNode) {
			w.startProcess()
			w.setActiveEpoch("r1", 1)
			if _, err := w.exporter.Export(t.Context(), newFencedSpec("r1", 1)); !errors.Is(err, cairn.ErrUnavailable) || len(w.exports) != 0 || !w.filter.passesTraffic() {
				t.Errorf("%v, %d exports", err, len(w.exports))
			}
		},
		"gate and address are renewed under a lease": func(t *testing.T, w *fakeNode) {
			w.startProcess()
			w.setActiveEpoch("r1", 1)
			w.grantLease()
			if _, err := w.exporter.Export(t.Context(), newFencedSpec("r1", 1)); err != nil {
				t.Fatal(err)
			}
			for range 100 {
				w.grantLease()
				w.reconcileNTimes(1)
				if !w.filter.passesTraffic() {
					t.Fatal("closed under a lease")
				}
			}
			if !w.filter.hasAddress("10.0.0.9/24") || w.announce != announcements {
				t.Errorf("address %v, %d announcements", w.filter.addrs, w.announce)
			}
			if err := w.exporter.Unexport(t.Context(), newFencedSpec("r1", 1).ID); err != nil || w.filter.hasAddress("10.0.0.9/24") {
				t.Errorf("%v, address %v", err, w.filter.addrs)
			}
			w.reconcileNTimes(1)
			if len(w.filter.tables) != 0 {
				t.Errorf("table was not removed: %v", w.filter.tables)
			}
		},
		"gate closes without renewal": func(t *testing.T, w *fakeNode) {
			w.startProcess()
			w.setActiveEpoch("r1", 1)
			w.grantLease()
			if _, err := w.exporter.Export(t.Context(), newFencedSpec("r1", 1)); err != nil {
				t.Fatal(err)
			}
			w.reconcileNTimes(5)
			time.Sleep(ttl) // Simulate a paused process.
			if w.filter.passesTraffic() {
				t.Error("open without a lease")
			}
			w.setActiveEpoch("r1", 2) // A failover and failback happened meanwhile, so the export is stale.
			w.grantLease()
			w.reconcileNTimes(3)
			if w.filter.passesTraffic() {
				t.Error("the gate is open although an export has a stale epoch")
			}
			w.removeStaleExports()
			w.reconcileNTimes(1)
			if w.exporter.state != absent || !w.filter.passesTraffic() {
				t.Errorf("gate state = %d although no export needs fencing", w.exporter.state)
			}
		},
		"gate reopens with a new lease": func(t *testing.T, w *fakeNode) {
			w.startProcess()
			w.setActiveEpoch("r1", 1)
			w.grantLease()
			if _, err := w.exporter.Export(t.Context(), newFencedSpec("r1", 1)); err != nil {
				t.Fatal(err)
			}
			time.Sleep(2 * ttl)
			w.reconcileNTimes(1)
			if w.exporter.state != closed || w.filter.hasAddress("10.0.0.9/24") {
				t.Errorf("state %d, address %v", w.exporter.state, w.filter.addrs)
			}
			w.grantLease()
			w.reconcileNTimes(1)
			if !w.filter.passesTraffic() || !w.filter.hasAddress("10.0.0.9/24") {
				t.Errorf("open %t, address %v", w.filter.passesTraffic(), w.filter.addrs)
			}
		},
		"new process closes the gate before verifying inherited exports": func(t *testing.T, w *fakeNode) {
			w.setActiveEpoch("r1", 1)
			w.exports[newFencedSpec("r1", 1).ID] = newFencedSpec("r1", 1)
			w.startProcess()
			if w.filter.passesTraffic() {
				t.Error("open before the exports were verified")
			}
			w.grantLease()
			w.reconcileNTimes(1)
			if !w.filter.passesTraffic() {
				t.Error("the gate is closed although this node owns the export")
			}
		},
		"a flushed table is re-created": func(t *testing.T, w *fakeNode) {
			w.startProcess()
			w.setActiveEpoch("r1", 1)
			w.grantLease()
			if _, err := w.exporter.Export(t.Context(), newFencedSpec("r1", 1)); err != nil {
				t.Fatal(err)
			}
			w.filter.tables = map[string]map[string]map[string]time.Time{}
			for range 10 {
				w.grantLease()
				w.reconcileNTimes(1)
			}
			if len(w.filter.tables) != 1 || !w.filter.passesTraffic() {
				t.Errorf("tables %v, open %t", w.filter.tables, w.filter.passesTraffic())
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { scenario(t, newFakeNode(t)) })
		})
	}
}

// An nft command that reaches the kernel late, because this process was paused, must not let
// traffic through.
func TestDelayedNftCommandDoesNotUnblockTraffic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeNode(t)
		w.startProcess()
		w.setActiveEpoch("r1", 1)
		for _, pauseAt := range []string{"ticket {", "open {", "list table"} {
			w.grantLease()
			if _, err := w.exporter.Export(t.Context(), newFencedSpec("r1", 1)); err != nil {
				t.Fatal(err)
			}
			w.reconcileNTimes(10)
			w.grantLease()
			for stop := time.Duration(0); stop < 2*ttl; stop += 97 * time.Millisecond {
				w.filter.before = func(script string) {
					if strings.Contains(script, pauseAt) {
						time.Sleep(stop)
					}
				}
				w.exporter.reconcileFilterAndAddresses(t.Context())
				w.filter.before = func(string) {}
				for range 50 {
					if wrong := w.fencingViolations(); len(wrong) > 0 {
						t.Fatalf("paused for %s before %q: the gate is open after the lease expired", stop, pauseAt)
					}
					time.Sleep(50 * time.Millisecond)
				}
				w.grantLease()
				w.reconcileNTimes(10)
				if !w.filter.passesTraffic() {
					t.Fatalf("paused for %s before %q: the gate did not reopen", stop, pauseAt)
				}
				w.grantLease()
			}
		}
	})
}

// In random histories of leases, failovers, pauses, restarts and calls, a fenced export must never
// be reachable without a lease or in a stale epoch.
func TestExportIsNeverReachableWithoutLease(t *testing.T) {
	seed := testseed.Get(t)
	for round := range uint64(50) {
		synctest.Test(t, func(t *testing.T) { runRandomFailoverHistory(t, rand.New(rand.NewPCG(seed, round))) })
		if t.Failed() {
			t.Fatalf("seed %d, round %d", seed, round)
		}
	}
}

func runRandomFailoverHistory(t *testing.T, random *rand.Rand) {
	w := newFakeNode(t)
	w.startProcess()
	ids := []cairn.ReplicaID{"r1", "r2", "r3"}
	failOver := func() { // The cluster fails over only after this node's lease has expired.
		if w.remainingLease() > 0 {
			return
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		w.epochs[ids[random.IntN(len(ids))]]++
	}
	stop := func(string) {
		if random.IntN(8) == 0 {
			time.Sleep(time.Duration(random.Int64N(int64(3 * time.Second))))
		}
	}
	opened := 0
	for range 400 {
		w.filter.before = stop
		switch random.IntN(12) {
		case 0, 1, 2:
			w.grantLease()
		case 3:
			failOver()
		case 4:
			w.startProcess()
		case 5, 6:
			id := ids[random.IntN(len(ids))]
			w.mu.Lock()
			epoch := w.known[id] // this node's view of the epoch, which may be stale
			w.mu.Unlock()
			_, _ = w.exporter.Export(t.Context(), newFencedSpec(id, epoch))
		case 7:
			w.removeStaleExports()
		case 8:
			w.failUnexport = random.IntN(2) == 0
		default:
			w.exporter.reconcileFilterAndAddresses(t.Context())
		}
		w.filter.before = func(string) {}
		if wrong := w.fencingViolations(); len(wrong) > 0 {
			t.Fatalf("reachable: %v", slices.Sorted(slices.Values(wrong)))
		}
		if w.filter.passesTraffic() && len(w.exports) > 0 {
			opened++
		}
		time.Sleep(time.Duration(random.Int64N(int64(300 * time.Millisecond))))
		if wrong := w.fencingViolations(); len(wrong) > 0 {
			t.Fatalf("reachable: %v", slices.Sorted(slices.Values(wrong)))
		}
	}
	if opened == 0 {
		t.Error("no export was ever reachable, so the test is vacuous")
	}
}

func TestFencedExportFailsWithoutNft(t *testing.T) {
	w := newFakeNode(t)
	w.exports[newFencedSpec("r1", 1).ID] = newFencedSpec("r1", 1)
	logger := slog.New(slog.DiscardHandler)
	k, err := NewFencedExporter(t.Context(), Config{
		Exporter: w, Guard: w, Gate: &Gate{Runner: missingToolsRunner{}, Table: "cairn_nfs", Port: 2049}, Addresses: &Addresses{Runner: missingToolsRunner{}, Logger: logger},
		Lease: w.remainingLease, Settle: w.catchUpWithCluster, Logger: logger,
	})
	if err != nil {
		t.Fatal(err)
	}
	if len(w.exports) != 0 {
		t.Error("the previous process's fenced export is still served without a gate")
	}
	if _, err := k.Export(t.Context(), newFencedSpec("r1", 1)); !errors.Is(err, cairn.ErrNotSupported) {
		t.Errorf("%v; want cairn.ErrNotSupported", err)
	}
	spec := newFencedSpec("r1", 1)
	spec.Fenced = false
	if _, err := k.Export(t.Context(), spec); err != nil {
		t.Errorf("Export(unfenced spec) = %v", err)
	}
}

// TestRecoversFromTemporaryNftFailure checks that fenced exports are served once nft works,
// although it failed at startup.
func TestRecoversFromTemporaryNftFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeNode(t)
		w.exports[newFencedSpec("r1", 1).ID] = newFencedSpec("r1", 1)
		broken := &failingRunner{fakeNetfilter: w.filter, err: tool.NewExitError(tool.Cmd{Name: "nft"}, 1, nil, []byte("unknown failure"))}
		logger := slog.New(slog.DiscardHandler)
		k, err := NewFencedExporter(t.Context(), Config{
			Exporter: w, Guard: w, Gate: &Gate{Runner: broken, Table: "cairn_nfs", Port: 2049}, Addresses: &Addresses{Runner: broken, Logger: logger},
			Lease: w.remainingLease, Settle: w.catchUpWithCluster, Logger: logger,
		})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go k.Run(ctx)
		w.epochs["r1"] = 1
		try := func() error {
			w.grantLease()
			if err := w.catchUpWithCluster(ctx); err != nil {
				return err
			}
			_, err := k.Export(ctx, newFencedSpec("r1", 1))
			return err
		}
		if time.Sleep(2 * checkInterval); k.SupportError() == nil || !errors.Is(try(), cairn.ErrNotSupported) || len(w.exports) > 0 {
			t.Errorf("fenced exports are served without a gate: %v", w.exports)
		}
		broken.stopFailing()
		select {
		case <-k.Supported():
		case <-time.After(2 * checkInterval):
			t.Fatal("the exporter did not detect that nft works again")
		}
		if err := errors.Join(k.SupportError(), try()); err != nil || len(w.exports) != 1 {
			t.Errorf("Export() after nft recovered = %v", err)
		}
		if open, err := k.config.Gate.IsOpen(ctx); !open || err != nil {
			t.Errorf("IsOpen() = %t, %v", open, err)
		}
	})
}
