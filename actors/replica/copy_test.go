package replica

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/btrfs"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/drivers/sim"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/zfs"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/testkit/testshard"
)

// copyFleet is a fleet of two nodes with a share on the first. Tests create share "c" from its
// snapshot p1.
type copyFleet struct {
	*fileFleet
	disks *testDisks
}

// testDisks is the storage of a fleet's nodes, which survives restarts of their processes.
type testDisks struct {
	driver string // Driver of the second node's pool; "" means the same as the first.
	caps   []cairn.Capability
	// open opens a node's pool each time its process starts. The previous pool is closed first.
	open func(*fleetNode) drivers.Pool
	// listContents lists everything on a node's storage.
	listContents func(testing.TB, cairn.NodeID) string
}

func newCopyFleet(t *testing.T, d *testDisks) *copyFleet {
	opened := map[cairn.NodeID]drivers.Pool{}
	f := newFleetWithPools(t, 1, cairn.FailoverManual, d.caps, func(m *fleetNode) drivers.Pool {
		if old, ok := opened[m.id].(io.Closer); ok {
			expectNoError(t, old.Close())
		}
		opened[m.id] = d.open(m)
		return opened[m.id]
	})
	t.Cleanup(func() {
		for _, pool := range opened {
			expectNoError(t, pool.(io.Closer).Close())
		}
	})
	f.driver = d.driver
	f.addNode("node-2", d.caps)
	c := &copyFleet{&fileFleet{f, rand.New(rand.NewPCG(1, 1))}, d}
	c.writeRandomFile("one", 300<<10)
	c.writeRandomFile("two", 1)
	c.mustApply(t, newFleetSnapshotCommand("p1"))
	c.reconcileAllUntilStable()
	c.writeRandomFile("one", 1000) // This write is not in the snapshot.
	return c
}

// mountAndHashFileTree returns a fingerprint of the tree at root. It enters root first, because ZFS
// mounts a snapshot on first access.
func (c *copyFleet) mountAndHashFileTree(root string) string {
	c.Helper()
	_, err := os.Stat(root + "/.")
	mustSucceed(c, err)
	sum, err := drivertest.Tree{Except: ".zfs"}.Fingerprint(root)
	mustSucceed(c, err)
	return sum
}

func expectNoError(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Error(err)
	}
}

func newFleetSnapshotCommand(id cairn.SnapshotID) *fsm.CreateSnapshot {
	return &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: id, Share: fleetShare, Name: string(id)}}
}

func (c *copyFleet) createShareFromSnapshot() {
	c.Helper()
	create := fsm.CreateShare{
		Share: cairn.Share{
			ID: "s-c", Project: "web", Name: "c", Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: "copies", Size: 256 * mib, Source: "p1",
		},
		Replicas: []fsm.Placement{{ID: "r-c", Pool: "node-2/data"}},
	}
	c.mustApply(c, &fsm.CreateFromSnapshot{Create: fsm.CreateFencedShare{Create: create}, From: "r1"})
}

// mustVerifyCopy checks that the new share has the snapshot's data, is independent of its source,
// and can be deleted.
func (c *copyFleet) mustVerifyCopy(want string) {
	c.Helper()
	if err := c.verifyCopy(want); err != nil {
		c.Fatal(err)
	}
}

func (c *copyFleet) verifyCopy(want string) error {
	share, row := c.View().Share("s-c"), c.View().Replica("r-c")
	object, err := c.nodes["node-2"].pool.Stat(context.Background(), "r-c")
	switch {
	case err != nil:
		return err
	case share.Status != cairn.StatusAvailable || !share.Fault.Healthy() || !row.Settled():
		return fmt.Errorf("share %+v, replica %+v", share, row.Have)
	case !object.Ready || object.Sealed || object.Size != 256*mib || object.Epoch != 1 || len(object.Snapshots) > 0:
		return fmt.Errorf("object %+v", object)
	case c.mountAndHashFileTree(object.Root) != want:
		return fmt.Errorf("the data in %s differs from the snapshot", object.Root)
	case c.nodes["node-2"].exporter.specs[drivers.ExportID{Replica: "r-c"}].Root != object.Root:
		return fmt.Errorf("the copy is not exported: %+v", c.nodes["node-2"].exporter.specs)
	}
	c.mustApply(c, &fsm.DeleteSnapshot{ID: "p1"})
	c.reconcileAllUntilStable()
	if err := os.WriteFile(filepath.Join(object.Root, "three"), []byte("3"), 0o600); err != nil {
		return err
	}
	c.mustApply(c, &fsm.DeleteShare{ID: "s-c"})
	c.reconcileAllUntilStable()
	if c.View().Share("s-c") != nil || c.View().Snapshot("p1") != nil {
		return fmt.Errorf("cannot be deleted: share %+v, snapshot %+v", c.View().Share("s-c"), c.View().Snapshot("p1"))
	}
	return nil
}

// TestCrashSweepOfSnapshotCopy crashes either node at the steps of a copy. After a restart, the
// result must equal that of an undisturbed run. Deleting the copy and its snapshot must leave
// nothing behind on either disk.
func TestCrashSweepOfSnapshotCopy(t *testing.T) {
	t.Parallel()
	t.Run("dir", func(t *testing.T) { t.Parallel(); sweepCopyCrashPoints(t, newDirDisks, 3) })
	t.Run("zfs, simulated", func(t *testing.T) { t.Parallel(); sweepCopyCrashPoints(t, newSimulatedZFSDisks, 4) })
}

// TestCrashSweepOfBtrfsSnapshotCopy runs TestCrashSweepOfSnapshotCopy on real btrfs file systems.
func TestCrashSweepOfBtrfsSnapshotCopy(t *testing.T) {
	t.Parallel()
	runInMountNamespace(t, func(t *testing.T) { sweepCopyCrashPoints(t, newBtrfsDisks, 4) })
}

func sweepCopyCrashPoints(t *testing.T, disks func(*testing.T) *testDisks, sampleEvery int) {
	clean := newCopyFleet(t, disks(t))
	before := clean.disks.listContents(t, "node-2")
	want := clean.mountAndHashFileTree(clean.statReplica("r1").Snapshots[0].Root)
	for _, m := range clean.nodes {
		m.stepsUntilCrash = 1 << 20
	}
	clean.createShareFromSnapshot()
	clean.reconcileAllUntilStable()
	points := map[cairn.NodeID]int{}
	for id, m := range clean.nodes {
		points[id], m.stepsUntilCrash = 1<<20-m.stepsUntilCrash, 0
	}
	clean.mustVerifyCopy(want)
	if left := clean.disks.listContents(t, "node-2"); left != before {
		t.Fatalf("left behind:\n%s\nbefore:\n%s", left, before)
	}
	source := clean.disks.listContents(t, "node-1")
	seed, every := testseed.Get(t), drivertest.SweepSampleInterval(t, sampleEvery)
	t.Logf("seed %d, one crash point in %d of %v", seed, every, points)
	random := rand.New(rand.NewPCG(seed, 0))
	for _, id := range slices.Sorted(maps.Keys(points)) {
		n := points[id]
		for at := 1; at <= n; at++ {
			if random.IntN(every) != 0 || !testshard.Get(t).Has(at) {
				continue
			}
			c := newCopyFleet(t, disks(t))
			want := c.mountAndHashFileTree(c.statReplica("r1").Snapshots[0].Root)
			m := c.nodes[id]
			m.stepsUntilCrash = at
			c.createShareFromSnapshot()
			c.reconcileAllUntilStable()
			if !m.hasCrashed {
				t.Fatalf("point %d of %d of %s was not reached", at, n, id)
			}
			c.restartNode(m)
			c.reconcileAllUntilStable()
			if err := c.verifyCopy(want); err != nil {
				t.Fatalf("crash of %s at %d of %d: %v", id, at, n, err)
			}
			if left := c.disks.listContents(t, "node-2"); left != before {
				t.Fatalf("crash of %s at %d of %d left behind:\n%s\nbefore:\n%s", id, at, n, left, before)
			}
			if left := c.disks.listContents(t, "node-1"); left != source {
				t.Fatalf("crash of %s at %d of %d left on the source node:\n%s\nwant:\n%s", id, at, n, left, source)
			}
		}
	}
}

func newDirDisks(t *testing.T) *testDisks {
	base := scratchDir(t)
	return &testDisks{
		caps: drivers.CapabilitiesOf(&dir.Pool{}),
		open: func(m *fleetNode) drivers.Pool {
			path := filepath.Join(base, string(m.id))
			mustSucceed(t, os.MkdirAll(path, 0o700))
			pool, err := dir.Open(t.Context(), dir.Config{Path: path, PoolID: cairn.MakePoolID(m.id, "data"), Logger: slog.New(slog.DiscardHandler), Step: m.applyDiskChangeUnlessCrashed})
			mustSucceed(t, err)
			return pool
		},
		listContents: func(t testing.TB, id cairn.NodeID) string {
			return listPathsRecursively(t, filepath.Join(base, string(id)))
		},
	}
}

func newBtrfsDisks(t *testing.T) *testDisks {
	base := scratchDir(t)
	mounted := map[cairn.NodeID]bool{}
	return &testDisks{
		caps: drivers.CapabilitiesOf(&btrfs.Pool{}),
		open: func(m *fleetNode) drivers.Pool {
			path := filepath.Join(base, string(m.id))
			if !mounted[m.id] {
				mountBtrfs(t, path)
				mounted[m.id] = true
			}
			pool, err := btrfs.Open(t.Context(), btrfs.Config{Path: path, PoolID: cairn.MakePoolID(m.id, "data"), Logger: slog.New(slog.DiscardHandler), Step: m.applyDiskChangeUnlessCrashed})
			mustSucceed(t, err)
			return pool
		},
		listContents: func(t testing.TB, id cairn.NodeID) string {
			return listPathsRecursively(t, filepath.Join(base, string(id)))
		},
	}
}

func newSimulatedZFSDisks(t *testing.T) *testDisks {
	base := scratchDir(t)
	machines := map[cairn.NodeID]*sim.ZFS{}
	return &testDisks{
		caps: drivers.CapabilitiesOf(&zfs.Pool{}),
		open: func(m *fleetNode) drivers.Pool {
			if machines[m.id] == nil {
				path := filepath.Join(base, string(m.id))
				mustSucceed(t, os.MkdirAll(path, 0o700))
				z, err := sim.NewZFS(path, sim.Pool{Name: "tank", Size: 1 << 40})
				mustSucceed(t, err)
				machines[m.id] = z
			}
			pool, err := zfs.Open(t.Context(), zfs.Config{
				Dataset: "tank/cairn", PoolID: cairn.MakePoolID(m.id, "data"), Logger: slog.New(slog.DiscardHandler), Runner: crashingRunner{machines[m.id], m},
			})
			mustSucceed(t, err)
			return pool
		},
		listContents: func(t testing.TB, id cairn.NodeID) string {
			out, err := machines[id].Run(t.Context(), tool.Cmd{Name: "zfs", Args: []string{"list", "-Hp", "-t", "filesystem,snapshot", "-o", "name,userrefs"}})
			mustSucceed(t, err)
			return string(out.Stdout)
		},
	}
}

// crashingRunner runs tools until the node's process has crashed.
type crashingRunner struct {
	zfs.Runner
	m *fleetNode
}

func (r crashingRunner) Run(ctx context.Context, c tool.Cmd) (result tool.Result, err error) {
	step := r.m.applyDiskChangeUnlessCrashed("", func() error { result, err = r.Runner.Run(ctx, c); return nil })
	if err == nil {
		err = step
	}
	return result, err
}

func (r crashingRunner) Stream(ctx context.Context, c tool.Cmd, stdin io.Reader, stdout io.Writer) (result tool.Result, err error) {
	step := r.m.applyDiskChangeUnlessCrashed("", func() error { result, err = r.Runner.Stream(ctx, c, stdin, stdout); return nil })
	if err == nil {
		err = step
	}
	return result, err
}

// applyDiskChangeUnlessCrashed is fleetNode.applyChangeUnlessCrashed for real drivers, which run
// some steps concurrently.
func (m *fleetNode) applyDiskChangeUnlessCrashed(name string, do func() error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.applyChangeUnlessCrashed(context.Background(), name, do)
}

// listPathsRecursively lists all paths below a directory.
func listPathsRecursively(t testing.TB, path string) string {
	t.Helper()
	var b strings.Builder
	mustSucceed(t, filepath.WalkDir(path, func(name string, d fs.DirEntry, err error) error {
		fmt.Fprintln(&b, d.Type(), strings.TrimPrefix(name, path))
		return err
	}))
	return b.String()
}

// TestCopyRetriesFromAnotherReplica checks that a blocked copy reports a fault, retries by itself,
// and switches to another source replica.
func TestCopyRetriesFromAnotherReplica(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverManual)
	f.addNode("node-3", drivers.CapabilitiesOf(&memoryPool{}))
	f.writeData("one")
	f.advanceOneSyncInterval()
	f.mustApply(t, newFleetSnapshotCommand("p1"))
	f.advanceOneSyncInterval()
	f.writeData("two")
	create := fsm.CreateShare{
		Share: cairn.Share{
			ID: "s-c", Project: "web", Name: "c", Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: "copies", Size: 128 * mib, Source: "p1",
		},
		Replicas: []fsm.Placement{{ID: "r-c", Pool: "node-3/data"}},
	}
	f.nodes[node1].isPartitioned = true
	f.mustApply(t, &fsm.CreateFromSnapshot{Create: fsm.CreateFencedShare{Create: create}, From: "r1"})
	f.reconcileAllUntilStable()
	expectFault(t, "source is partitioned", f.View().Share("s-c").Fault, cairn.FaultUnknown, "copy snapshot p1: node n1: ")
	f.nodes[node1].disk.unreadable = "p1"
	f.nodes[node1].isPartitioned = false
	f.reconcileAllUntilStable()
	expectFault(t, "source cannot be read", f.View().Share("s-c").Fault, cairn.FaultUnknown, "node n1: "+errMemory.Error())
	if err := f.tryApply(&fsm.DeleteSnapshot{ID: "p1"}); err == nil {
		t.Error("the snapshot can be deleted while it is copied")
	}
	// Take the source down. The copy must continue from the standby r2, which also has the
	// snapshot.
	f.partitionAndMarkDown(node1)
	f.reconcileNode(f.nodes["node-3"])
	if share := f.View().Share("s-c"); share.Status != cairn.StatusAvailable || !share.Fault.Healthy() || f.replicaData("r-c") != "one" {
		t.Errorf("share %+v with %q", share, f.replicaData("r-c"))
	}
	if len(f.nodes["node-3"].disk.objects["r-c"].snapshots) > 0 {
		t.Error("the copy has the snapshot of its source")
	}
}
