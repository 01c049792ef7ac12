//go:build lab

package localdisk

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/iscsi/iscsitest"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// testStore is one process's connection to the cluster. Package fsm tests the real state.
type testStore struct {
	saved    *atomic.Pointer[[]cairn.Registration]
	isCutOff atomic.Bool
	failures atomic.Int64
}

func (s *testStore) Load(drivers.ExportSpec) []cairn.Registration { return *s.saved.Load() }

func (*testStore) Report(drivers.ExportSpec, error) {}

func (s *testStore) Save(_ context.Context, _ drivers.ExportSpec, all []cairn.Registration) error {
	if s.isCutOff.Load() {
		s.failures.Add(1)
		return cairn.ErrUnavailable
	}
	s.saved.Store(&all)
	return nil
}

// The hosts of a guest cluster.
const (
	winner = iota
	loser
	bystander
	hostCount
)

// guestCluster has three hosts, of which the loser starts with the reservation.
type guestCluster struct {
	*labNode
	cluster *testStore
	hosts   []cairn.AccessRule
}

func newGuestCluster(t *testing.T, reservationType byte) *guestCluster {
	g := &guestCluster{labNode: &labNode{T: t}, cluster: &testStore{saved: new(atomic.Pointer[[]cairn.Registration])}}
	g.cluster.saved.Store(new([]cairn.Registration))
	for _, name := range []string{"winner", "loser", "bystander"} {
		g.hosts = append(g.hosts, drivertest.VolumeRule(name, cairn.AccessRW))
	}
	g.spec = drivers.ExportSpec{
		ID: drivers.ExportID{Replica: "r1"}, Share: "0198c000-0000-7000-8000-0000000000b1", Epoch: 1, Size: 1 << 20, Root: filepath.Join(t.TempDir(), "disk"), Rules: g.hosts,
	}
	var err error
	g.file, err = os.Create(g.spec.Root)
	g.must(err)
	g.must(g.file.Truncate(g.spec.Size))
	g.startProcess("lio")
	t.Cleanup(func() { g.must(g.exporter.Close()) })
	g.exportWithNewPrimary()
	for host := range hostCount {
		g.must(g.connect(host).PersistentReserveOut(iscsitest.RegisterIgnoreKey, 0, 0, keyOf(host)))
	}
	g.must(g.connect(loser).PersistentReserveOut(iscsitest.Reserve, reservationType, keyOf(loser), 0))
	return g
}

func keyOf(host int) uint64 { return 1<<63 + uint64(host) }

func (g *guestCluster) startProcess(target string) {
	g.Helper()
	g.cluster = &testStore{saved: g.cluster.saved}
	g.store = g.cluster
	g.start(target)
}

// promote serves the volume as another node would, which knows only what the cluster has stored.
func (g *guestCluster) promote() {
	g.Helper()
	g.cluster.isCutOff.Store(true)
	g.must(g.exporter.Close())
	g.startProcess("lio")
	g.spec.Epoch++
	g.exportWithNewPrimary()
}

// kill leaves the kernel as it is after the death of a process.
func (g *guestCluster) kill() {
	g.Helper()
	g.cluster.isCutOff.Store(true)
	g.must(errors.Join(g.device.kernel.Close(), g.device.lock.Close(), g.server.(io.Closer).Close()))
}

func (g *guestCluster) connect(host int) *iscsitest.Session {
	g.Helper()
	session, err := iscsitest.Connect(g.T, g.at, g.hosts[host])
	g.must(err)
	return session
}

func (g *guestCluster) fence(reservationType byte) {
	g.Helper()
	g.must(g.connect(winner).PersistentReserveOut(iscsitest.PreemptAndAbort, reservationType, keyOf(winner), keyOf(loser)))
}

// startUnstorableFence returns once the response waits. The function reports whether it has arrived.
func (g *guestCluster) startUnstorableFence() (hasResponse func() bool) {
	g.cluster.isCutOff.Store(true)
	session, result := g.connect(winner), make(chan error, 1)
	go func() {
		result <- session.PersistentReserveOut(iscsitest.PreemptAndAbort, iscsitest.RegistrantsOnly, keyOf(winner), keyOf(loser))
	}()
	for poll := time.Tick(10 * time.Millisecond); g.cluster.failures.Load() < 3 && len(result) == 0; <-poll {
	}
	if len(result) > 0 {
		g.Fatalf("the fence has ended before it was stored: %v", <-result)
	}
	return func() bool { return <-result == nil }
}

// expectWrites takes a letter for each host: w if it can write, f if it is fenced, - if it is detached.
func (g *guestCluster) expectWrites(want string) {
	g.Helper()
	var got []byte
	for _, rule := range g.hosts {
		session, err := iscsitest.Connect(g.T, g.at, rule)
		if err != nil {
			got = append(got, '-')
			continue
		}
		status, err := session.Write(0, 512, 'a')
		g.must(err)
		got = append(got, map[byte]byte{iscsitest.StatusGood: 'w', iscsitest.StatusReservationConflict: 'f'}[status])
	}
	if string(got) != want {
		g.Fatalf("writes of winner, loser and bystander: %q, want %q", got, want)
	}
}

func (g *guestCluster) attach(rules ...cairn.AccessRule) {
	g.Helper()
	g.spec.Rules = rules
	g.export()
}

func TestLabReservations(t *testing.T) {
	if _, err := tool.NewMachine().Run(t.Context(), tool.Cmd{Name: "modprobe", Args: strings.Fields("-a target_core_mod target_core_iblock iscsi_target_mod")}); err != nil {
		t.Fatal(err)
	}
	for name, test := range map[string]func(*guestCluster){
		"new primary":                       testFenceSurvivesNewPrimary,
		"response waits for the cluster":    testResponseWaits,
		"promotion while a response waits":  testPromotionWhileResponseWaits,
		"hosts are locked out until stored": testLockOut,
		"fence after the process has died":  testFenceWithoutProcess,
		"detached holder":                   testDetachedHolder,
		"hosts return after a reader":       testHostsReturnAfterReader,
		"tgt":                               testTgtRejectsReservations,
	} {
		t.Run(name, func(t *testing.T) { test(newGuestCluster(t, iscsitest.RegistrantsOnly)) })
	}
	for reservationType, want := range map[byte]string{1: "wff", 3: "wff", 6: "wfw", 7: "wfw", 8: "wfw"} {
		t.Run("type "+string('0'+reservationType), func(t *testing.T) {
			g := newGuestCluster(t, reservationType)
			g.fence(reservationType)
			g.promote()
			g.expectWrites(want)
			if got, err := g.connect(winner).Reservation(); got != reservationType || err != nil {
				t.Errorf("reservation of type %d, %v", got, err)
			}
		})
	}
}

func testFenceSurvivesNewPrimary(g *guestCluster) {
	g.exportWithNewPrimary()
	g.fence(iscsitest.RegistrantsOnly) // with restored keys and ISIDs
	g.promote()
	g.expectWrites("wfw")
	g.must(g.connect(bystander).PersistentReserveOut(iscsitest.Clear, 0, keyOf(bystander), 0))
	g.promote()
	g.expectWrites("www")
}

func testResponseWaits(g *guestCluster) {
	hasResponse := g.startUnstorableFence()
	if g.cluster.isCutOff.Store(false); !hasResponse() {
		g.Error("the fence has failed")
	}
	g.promote()
	g.expectWrites("wfw")
}

func testPromotionWhileResponseWaits(g *guestCluster) {
	hasResponse := g.startUnstorableFence()
	if g.promote(); hasResponse() {
		g.Error("a fence that the cluster lacks was acknowledged")
	}
	g.fence(iscsitest.RegistrantsOnly)
	g.expectWrites("wfw")
}

func testLockOut(g *guestCluster) {
	if hasResponse := g.startUnstorableFence(); hasResponse() {
		g.Error("a fence that the cluster lacks was acknowledged")
	}
	if _, err := g.exporter.Export(g.Context(), g.spec); !errors.Is(err, cairn.ErrUnavailable) {
		g.Errorf("export: %v", err)
	}
	g.expectWrites("---")
	g.cluster.isCutOff.Store(false)
	g.export()
	g.expectWrites("wfw")
	g.promote()
	g.expectWrites("wfw")
}

func testFenceWithoutProcess(g *guestCluster) {
	g.kill()
	g.fence(iscsitest.RegistrantsOnly)
	g.startProcess("lio")
	g.exportWithNewPrimary()
	g.expectWrites("wfw")
	g.promote()
	g.expectWrites("wfw")
}

func testDetachedHolder(g *guestCluster) {
	g.fence(iscsitest.RegistrantsOnly)
	g.attach(g.hosts[loser], g.hosts[bystander])
	g.promote()
	g.expectWrites("-fw")
	g.must(g.connect(bystander).PersistentReserveOut(iscsitest.PreemptAndAbort, iscsitest.RegistrantsOnly, keyOf(bystander), keyOf(winner)))
	g.attach(g.hosts...)
	g.promote()
	g.expectWrites("ffw")
}

// The cluster detaches all hosts after a loss of writes, and retains their registrations.
func testHostsReturnAfterReader(g *guestCluster) {
	g.fence(iscsitest.RegistrantsOnly)
	reader := drivertest.VolumeRule("reader", cairn.AccessRO)
	g.attach(reader)
	g.attach(reader, g.hosts[loser])
	g.expectWrites("-f-")
	g.attach(reader, g.hosts[loser], g.hosts[winner])
	g.expectWrites("wf-")
}

func testTgtRejectsReservations(g *guestCluster) {
	g.fence(iscsitest.RegistrantsOnly)
	g.must(g.exporter.Close())
	g.startProcess("tgt")
	if _, err := g.exporter.Export(g.Context(), g.spec); !errors.Is(err, cairn.ErrPrecondition) {
		g.Errorf("export: %v", err)
	}
	g.expectWrites("---")
	g.promote()
	g.expectWrites("wfw")
}
