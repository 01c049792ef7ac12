package systemtest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/internal/testkit/costs"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// meteredCommand is the first argument with which the test binary executes a server under a meter.
const meteredCommand = "metered"

// stepTimeout is generous, because the test checks counts and not times.
const stepTimeout = 6 * time.Minute

// eraDuration exceeds the time after which a mirrored volume settles a change.
const eraDuration = 31 * time.Second

const (
	unitSize     = 64 << 10
	historyUnits = 31 // versions that the snapshots hold together, however many they are
	changedUnits = 16 // what hosts write before an operation
	hotPlaces    = 4  // number of places at which they write
)

// agedFixture has three metered servers, and a mirrored volume or share named "aged". Between
// operations, its primary is on n1.
type agedFixture struct {
	*syncVolume
	fixture                    costs.Fixtures
	kind                       string // "volume" or "share"
	size, coldUnits, snapshots int64
	clones                     int
	host                       agedHost
	meter                      *costs.Meter
	measured                   map[string]costs.Cost
}

func withAgedFixture(t *testing.T, suite costSuite, tenfold costs.Dimensions, body func(*agedFixture)) {
	// Patience keeps a busy machine from ejecting mirrors, which would add work.
	config := local.Config{
		Executable: binary, PoolSize: "256GiB", OverSubscriptionPercent: 10000, Patience: 4,
		ExtraConfig: "[scrub]\nschedule = \"off\"\nrate = \"1GiB\"\n",
	}
	f := &agedFixture{fixture: suite.fixture, kind: "volume", size: suite.size / 10 >> 20 << 20, coldUnits: 32, snapshots: 3, clones: 1, measured: map[string]costs.Cost{}}
	switch tenfold {
	case costs.Size:
		f.size = suite.size
	case costs.Data:
		f.coldUnits *= 10
	case costs.Snapshots:
		f.snapshots = historyUnits
	case costs.Volumes:
		f.clones *= 10
	}
	if suite.fileSystem == "btrfs" {
		config.PoolDriver = "btrfs"
	}
	if suite.fixture == costs.Share {
		f.kind, config.ExtraConfig = "share", config.ExtraConfig+"[smb]\nignore_size = true\n"
	}
	// Each step has its own timeout. A busy machine makes their sum five times as long.
	withNetworkOf(t, config, time.Hour, bridgeOfThree, func(t *testing.T, n *networkCluster) {
		f.syncVolume = &syncVolume{cluster: n.cluster, name: "aged", replicas: 3}
		if suite.fixture == costs.SmallVolume {
			f.mustSucceed(f.AddRepository(t.Context()))
		}
		f.startServers(suite.fileSystem)
		f.age()
		body(f)
	})
}

func (f *agedFixture) startServers(fileSystem string) {
	dir := disktest.Mount(f.t, "-t", "tmpfs", "tmpfs") // Syncs are counted, so they need not take time.
	socket, script := filepath.Join(dir, "meter"), filepath.Join(dir, "server")
	self, err := os.Executable()
	f.mustSucceed(err)
	yieldTime := 150 * time.Millisecond
	if f.kind == "share" { // After a failover, its host may have to wait for TCP to repeat a SYN.
		yieldTime += time.Second
	}
	f.meter, err = costs.Listen(socket, yieldTime)
	f.mustSucceed(err)
	f.t.Cleanup(func() { f.meter.Close() })
	// Fifteen servers run concurrently, so each gets one processor and collects garbage seldom.
	executable := f.UseExecutable(script)
	f.mustSucceed(os.WriteFile(script, fmt.Appendf(nil, "#!/bin/sh\nGOMAXPROCS=1 GOGC=400 exec %q %s %q %q \"$@\"\n", self, meteredCommand, socket, executable), 0o700))
	for range 3 {
		s, err := f.Prepare()
		f.mustSucceed(err)
		image := filepath.Join(dir, s.Name)
		f.mustSucceed(errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, 300<<30)))
		options := map[string]string{"ext4": "-N 65536 -J size=16 -O ^resize_inode,sparse_super2", "xfs": "-l size=64m"}[fileSystem]
		disktest.Run(f.t, "mkfs."+fileSystem, append(strings.Fields(options), "-q", image)...)
		disktest.Run(f.t, "mount", "-o", "loop", image, s.PoolDir())
		f.t.Cleanup(func() { f.mustSucceed(errors.Join(s.Kill(), syscall.Unmount(s.PoolDir(), syscall.MNT_DETACH))) })
		f.mustSucceed(os.RemoveAll(filepath.Join(s.PoolDir(), "lost+found")))
		// SEEK_DATA reports the cached pages of a preallocated range, such as a share's log, as data.
		// With readahead, each copy would therefore read more of those zeros than the previous one.
		disktest.Run(f.t, "sh", "-c", `blockdev --setra 0 "$(findmnt -no SOURCE "$0")"`, s.PoolDir())
	}
	f.UseExecutable(executable) // The command line is not metered.
	f.mustSucceed(f.Start(f.t.Context(), 3))
}

// age creates the data, the snapshots and the clones, with a failover and a restart in between.
func (f *agedFixture) age() {
	if f.kind == "share" {
		f.run("address-range add lan %s-10.77.0.250%s", serviceAddress, bridgeBits)
	}
	f.id = f.create(f.name)
	f.promote("n2")
	f.connect()
	f.writeColdData(f.host)
	f.promote("n1")
	f.writeUnit(f.host, f.place(1, 2*hotPlaces)) // The first write of an era stamps the regions of the previous one.
	f.awaitEndOfEra()
	for i := range int64(historyUnits) {
		f.writeUnit(f.host, f.place(2*(i%hotPlaces)+1, 2*hotPlaces)+i/hotPlaces*unitSize)
		if number := (i + 1) * f.snapshots / historyUnits; number > i*f.snapshots/historyUnits {
			f.run("snapshot create %s s%d", f.id, number)
		}
		switch i {
		case historyUnits / 2:
			f.failOver()
			f.revive("n1")
			f.promote("n1")
		case historyUnits * 3 / 4:
			f.mustFinish(f.Server("n3").Stop)
			f.revive("n3")
		}
	}
	for i := range f.clones {
		f.run("%s create clone%d --from-snapshot aged/s%d", f.kind, i, f.snapshots)
	}
	f.awaitEndOfEra()
}

func (f *agedFixture) create(name string) (id string) {
	var created cairnv1.Share
	options := map[string]string{"volume": "--type mirrored", "share": "--type mirrored-share --proto smb"}[f.kind]
	f.mustRun(&created, strings.Fields(fmt.Sprintf("%s create %s --size %dB %s", f.kind, name, f.size, options))...)
	return created.GetId()
}

// place returns the i-th of n evenly spread offsets.
func (f *agedFixture) place(i, n int64) int64 {
	const start = 4 << 20 // after the block of probes
	return start + (f.size-start)/unitSize*i/n*unitSize
}

// writeColdData scatters half of the unchanged data. The other half is beside the later changes,
// where coarse tracking of changes would find it.
func (f *agedFixture) writeColdData(host agedHost) {
	for i := range f.coldUnits / 2 {
		f.writeUnit(host, f.place(2*i+1, f.coldUnits))
		f.writeUnit(host, f.place(i%hotPlaces, hotPlaces)+(changedUnits+i)/hotPlaces*unitSize)
	}
}

func (f *agedFixture) change() {
	for i := range int64(changedUnits) {
		f.writeUnit(f.host, f.place(i%hotPlaces, hotPlaces)+i/hotPlaces*unitSize)
	}
}

func (f *agedFixture) writeUnit(host agedHost, offset int64) {
	data := make([]byte, unitSize)
	rand.Read(data)
	f.mustSucceed(f.retry(func(ctx context.Context) error { return host.write(ctx, data, offset) }))
}

func (f *agedFixture) retry(request func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(f.t.Context(), stepTimeout)
	defer cancel()
	return local.Await(ctx, "a request of the host", func(ctx context.Context) (bool, error) { return true, request(ctx) })
}

func (f *agedFixture) run(format string, args ...any) {
	f.t.Helper()
	command := append(strings.Fields(fmt.Sprintf(format, args...)), "--timeout", stepTimeout.String())
	if o := f.runCLI(command...); o.code != 0 {
		f.t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
	}
}

// awaitEndOfEra waits until the changes are old. Nothing that an operator sees reports that.
func (f *agedFixture) awaitEndOfEra() {
	f.awaitIdle()
	local.Pause(f.t.Context(), eraDuration)
	f.awaitIdle()
}

// awaitIdle waits until all replicas on running servers are in sync, and their pools are unused.
func (f *agedFixture) awaitIdle() {
	f.t.Helper()
	api, err := f.API()
	f.mustSucceed(err)
	f.waitUntil(stepTimeout, "idle servers", func(ctx context.Context) (bool, error) {
		const quietTime = 700 * time.Millisecond
		if !f.meter.IsIdle(quietTime) {
			return false, errors.New("the pools are in use")
		}
		list, err := api.Shares().ListShares(ctx, &cairnv1.ListSharesRequest{Project: "*"})
		for _, s := range list.GetShares() {
			for _, r := range s.GetReplicas() {
				isReady := r.GetState() != "active"
				if f.Server(r.GetNode()).Running() {
					isReady = r.GetState() != "out_of_sync" && r.GetSettled() && r.GetFault() == nil
				}
				if !isReady {
					return false, fmt.Errorf("replica of %s: %v", s.GetName(), r)
				}
			}
			if f.kind == "share" && s.GetId() == f.id {
				err = f.checkPreviousVersions(ctx, s)
			}
		}
		return f.meter.IsIdle(quietTime), err
	})
}

// checkPreviousVersions returns an error until the primary's node has mounted each snapshot. It
// does that in the background, with pauses that would pass for idleness on a busy machine.
func (f *agedFixture) checkPreviousVersions(ctx context.Context, share *cairnv1.Share) error {
	api, err := f.API()
	f.mustSucceed(err)
	list, err := api.Snapshots().ListSnapshots(ctx, &cairnv1.ListSnapshotsRequest{Share: f.id})
	if err != nil {
		return err
	}
	primary := f.Server(share.GetReplicas()[primaryIndex].GetNode())
	mounts, err := os.ReadFile(fmt.Sprintf("/proc/%d/mounts", primary.Pid()))
	f.mustSucceed(err)
	if got, want := strings.Count(string(mounts), "/@GMT-"), len(list.GetSnapshots()); got != want {
		return fmt.Errorf("%s has mounted %d of %d previous versions", primary.Name, got, want)
	}
	return nil
}

func (f *agedFixture) promote(node string) {
	if f.serverOf(primaryIndex).Name != node {
		f.run("%s promote aged --to %s", f.kind, node)
	}
	f.awaitIdle()
}

func (f *agedFixture) failOver() {
	f.mustSucceed(f.Server("n1").Kill())
	f.awaitIdle()
}

func (f *agedFixture) revive(name string) {
	f.mustSucceed(f.Revive(f.t.Context(), f.Server(name)))
	f.awaitIdle()
}

// measure records the cost of an operation, including the work that follows it in the background.
func (f *agedFixture) measure(name string, operation func()) {
	f.t.Helper()
	var probe func() error
	if host := f.host; host != nil {
		probe = func() error { return f.retry(host.probe) }
		f.mustSucceed(probe())
	}
	f.awaitIdle()
	cost, err := f.meter.Measure(func() { operation(); f.awaitIdle() }, probe)
	f.mustSucceed(err)
	f.t.Logf("%s: %s; while hosts wait: %s", name, cost.Total, cost.Waiting)
	f.measured[name] = cost
}

func (f *agedFixture) measureCommand(name, format string, args ...any) {
	f.t.Helper()
	f.measure(name, func() { f.run(format, args...) })
}

// measureOutage measures an operation that no host stays connected for, so they wait for all of it.
func (f *agedFixture) measureOutage(name string, operation func()) {
	f.t.Helper()
	f.disconnect()
	f.measure(name, operation)
	cost := f.measured[name]
	cost.Waiting = cost.Total
	f.measured[name] = cost
	f.connect()
}
