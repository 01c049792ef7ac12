package replica

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/fsm"
)

// TestCrashSweepOfMoveToAnotherDriver crashes either node at the steps of a move between drivers.
// The share must arrive with its data and snapshot, and leave nothing in the old pool.
func TestCrashSweepOfMoveToAnotherDriver(t *testing.T) {
	t.Parallel()
	t.Run("dir to zfs, simulated", func(t *testing.T) { t.Parallel(); sweepMoveCrashPoints(t, newDirDisks, newSimulatedZFSDisks, 12) })
	t.Run("zfs, simulated, to dir", func(t *testing.T) { t.Parallel(); sweepMoveCrashPoints(t, newSimulatedZFSDisks, newDirDisks, 12) })
}

// TestCrashSweepOfMoveToBtrfs runs TestCrashSweepOfMoveToAnotherDriver with a real btrfs file
// system as the target.
func TestCrashSweepOfMoveToBtrfs(t *testing.T) {
	t.Parallel()
	runInMountNamespace(t, func(t *testing.T) { sweepMoveCrashPoints(t, newDirDisks, newBtrfsDisks, 12) })
}

// TestMoveFindsNoDifferenceBetweenDrivers checks that no driver adds or omits what a digest covers.
func TestMoveFindsNoDifferenceBetweenDrivers(t *testing.T) {
	t.Parallel()
	for name, disks := range map[string][2]func(*testing.T) *testDisks{
		"dir to zfs": {newDirDisks, newSimulatedZFSDisks},
		"zfs to dir": {newSimulatedZFSDisks, newDirDisks},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCopyFleet(t, newMixedDisks(t, disks[0], disks[1]))
			c.canVerify = true
			c.mustApply(t, &fsm.MoveShare{Share: fleetShare, Task: "m1", From: "r1", To: fsm.Placement{ID: "r2", Pool: "node-2/data"}})
			comparer := &Comparer{Actor: c.nodes["node-1"].actor, Digest: func(ctx context.Context, node cairn.NodeID, id cairn.ReplicaID, snap cairn.SnapshotID) (Content, error) {
				return c.nodes[node].actor.Content(ctx, id, snap)
			}}
			for range 5 {
				c.advanceOneSyncInterval()
			}
			if old := c.View().Replica("r1"); old == nil || !c.View().IsComparing(old) {
				t.Fatalf("the old replica is not being compared: %+v", old)
			}
			for range 4 {
				_, err := comparer.Reconcile(t.Context(), "r1")
				mustSucceed(t, err)
				c.advanceOneSyncInterval()
			}
			if move := c.View().Move(fleetShare); move.State != cairn.TaskSucceeded {
				t.Errorf("the move is %s: %+v", move.State, c.View().Replica("r1"))
			}
		})
	}
}

// newMixedDisks returns disks that use from on the first node and to on the second.
func newMixedDisks(t *testing.T, from, to func(*testing.T) *testDisks) *testDisks {
	first, second := from(t), to(t)
	return &testDisks{driver: "another", caps: drivers.CapabilitiesOf(&dir.Pool{}), open: func(m *fleetNode) drivers.Pool {
		if m.id == "node-1" {
			return first.open(m)
		}
		return second.open(m)
	}}
}

func sweepMoveCrashPoints(t *testing.T, from, to func(*testing.T) *testDisks, sampleEvery int) {
	points := map[cairn.NodeID]int{}
	clean := newCopyFleet(t, newMixedDisks(t, from, to))
	check := clean.moveToOtherDriver(func() {
		for _, m := range clean.nodes {
			m.stepsUntilCrash = 1 << 20
		}
	})
	for id, m := range clean.nodes {
		points[id], m.stepsUntilCrash = 1<<20-m.stepsUntilCrash, 0
	}
	if err := check(); err != nil {
		t.Fatal(err)
	}
	seed, every := testseed.Get(t), drivertest.SweepSampleInterval(t, sampleEvery)
	t.Logf("seed %d, one crash point in %d of %v", seed, every, points)
	random := rand.New(rand.NewPCG(seed, 0))
	for _, id := range slices.Sorted(maps.Keys(points)) {
		for at := 1; at <= points[id]; at++ {
			if random.IntN(every) != 0 {
				continue
			}
			c := newCopyFleet(t, newMixedDisks(t, from, to))
			m := c.nodes[id]
			check := c.moveToOtherDriver(func() { m.stepsUntilCrash = at })
			c.restartNode(m)
			c.advanceOneSyncInterval()
			if err := check(); err != nil {
				t.Fatalf("crash of %s at %d of %d: %v", id, at, points[id], err)
			}
		}
	}
}

// moveToOtherDriver calls begin and then moves the share to the second node's pool, restarting
// nodes that crash. The returned function verifies the result.
func (c *copyFleet) moveToOtherDriver(begin func()) (check func() error) {
	c.Helper()
	snapshot, data := c.mountAndHashFileTree(c.statReplica("r1").Snapshots[0].Root), c.mountAndHashFileTree(c.statReplica("r1").Root)
	begin()
	c.mustApply(c, &fsm.MoveShare{Share: fleetShare, Task: "m1", From: "r1", To: fsm.Placement{ID: "r2", Pool: "node-2/data"}})
	for range 5 {
		c.advanceOneSyncInterval()
		for _, m := range c.nodes {
			if m.hasCrashed {
				c.restartNode(m)
			}
		}
	}
	return func() error { return c.verifyMove(snapshot, data) }
}

func (c *copyFleet) verifyMove(snapshot, data string) error {
	c.Helper()
	v := c.View()
	if move := v.Move(fleetShare); move.State != cairn.TaskSucceeded {
		return fmt.Errorf("the move has not succeeded: %+v, %v", move, v.CheckMoveCanAdvance(move)) //nolint:errorlint // may be nil
	}
	moved, err := c.nodes["node-2"].pool.Stat(context.Background(), "r2")
	if err != nil {
		return err
	}
	i := slices.IndexFunc(moved.Snapshots, func(s drivers.SnapshotObject) bool { return s.ID == "p1" })
	switch {
	case i < 0 || c.mountAndHashFileTree(moved.Snapshots[i].Root) != snapshot:
		return fmt.Errorf("the snapshot changed during the move: %+v", moved.Snapshots)
	case c.mountAndHashFileTree(moved.Root) != data:
		return fmt.Errorf("the data in %s changed during the move", moved.Root)
	case v.Replica("r1") != nil || c.writableNode() != c.nodes["node-2"]:
		return fmt.Errorf("source replica %+v still exists, or node-2 does not serve the share", v.Replica("r1"))
	}
	left, err := c.nodes["node-1"].pool.List(context.Background())
	if len(left) > 0 {
		return fmt.Errorf("left in the old pool: %+v", left)
	}
	return err
}
