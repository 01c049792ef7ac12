package replica

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/fsm"
)

// TestCrashSweepOfShareCopy crashes the source's or the copy's node at the steps of a direct share
// copy. After a restart the copy must be complete, and the temporary source snapshot deleted.
// Deleting both shares must empty all disks.
func TestCrashSweepOfShareCopy(t *testing.T) {
	t.Parallel()
	linked := func(t *testing.T) *testDisks {
		d := newSimulatedZFSDisks(t)
		d.caps = append(slices.Clone(d.caps), cairn.CapLinkedClone)
		slices.Sort(d.caps)
		return d
	}
	for name, c := range map[string]struct {
		disks func(*testing.T) *testDisks
		pool  cairn.PoolID
		usual int
	}{
		"dir, cloned":                  {newDirDisks, "node-1/data", 3},
		"dir, sent to another node":    {newDirDisks, "node-2/data", 6},
		"zfs, sent to its own pool":    {linked, "node-1/data", 8},
		"zfs, sent to another machine": {linked, "node-2/data", 12},
	} {
		t.Run(name, func(t *testing.T) { t.Parallel(); sweepShareCopyCrashPoints(t, c.disks, c.pool, c.usual) })
	}
}

// TestCrashSweepOfBtrfsShareCopy runs TestCrashSweepOfShareCopy on a real btrfs file system.
func TestCrashSweepOfBtrfsShareCopy(t *testing.T) {
	t.Parallel()
	runInMountNamespace(t, func(t *testing.T) { sweepShareCopyCrashPoints(t, newBtrfsDisks, "node-1/data", 6) })
}

func sweepShareCopyCrashPoints(t *testing.T, disks func(*testing.T) *testDisks, pool cairn.PoolID, sampleEvery int) {
	points := map[cairn.NodeID]int{}
	clean := newCopyFleet(t, disks(t))
	for _, m := range clean.nodes {
		m.stepsUntilCrash = 1 << 20
	}
	clean.copyShare(pool)
	clean.reconcileAllUntilStable()
	for id, m := range clean.nodes {
		points[id], m.stepsUntilCrash = 1<<20-m.stepsUntilCrash, 0
	}
	if err := clean.verifyShareCopy(pool); err != nil {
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
			c := newCopyFleet(t, disks(t))
			m := c.nodes[id]
			m.stepsUntilCrash = at
			c.copyShare(pool)
			c.reconcileAllUntilStable()
			if !m.hasCrashed {
				t.Fatalf("point %d of %d of %s was not reached", at, points[id], id)
			}
			c.restartNode(m)
			c.reconcileAllUntilStable()
			if err := c.verifyShareCopy(pool); err != nil {
				t.Fatalf("crash of %s at %d of %d: %v", id, at, points[id], err)
			}
		}
	}
}

func (c *copyFleet) copyShare(pool cairn.PoolID) {
	c.Helper()
	create := fsm.CreateShare{
		Share: cairn.Share{
			ID: "s-c", Project: "web", Name: "c", Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: "copies", Size: 256 * mib, Source: "p-c", CopyOf: fleetShare,
		},
		Replicas: []fsm.Placement{{ID: "r-c", Pool: pool}},
	}
	c.mustApply(c, &fsm.CreateFromSnapshot{Create: fsm.CreateFencedShare{Create: create}})
}

// verifyShareCopy checks that the copy has the source's current data, and that each share can be
// deleted independently.
func (c *copyFleet) verifyShareCopy(pool cairn.PoolID) error {
	node, _ := pool.Split()
	share := c.View().Share("s-c")
	copied, err := c.nodes[node].pool.Stat(context.Background(), "r-c")
	source := c.statReplica("r1")
	switch {
	case err != nil:
		return fmt.Errorf("%w: %+v", err, share)
	case share.Status != cairn.StatusAvailable || !share.Fault.Healthy() || !copied.Ready || len(copied.Snapshots) > 0:
		return fmt.Errorf("share %+v, object %+v", share, copied)
	case c.mountAndHashFileTree(copied.Root) != c.mountAndHashFileTree(source.Root):
		return fmt.Errorf("the data in %s differs from %s", copied.Root, source.Root)
	case len(source.Snapshots) != 1 || source.Snapshots[0].ID != "p1":
		return fmt.Errorf("source has snapshots %+v", source.Snapshots)
	}
	data := c.mountAndHashFileTree(copied.Root)
	c.mustApply(c, &fsm.DeleteSnapshot{ID: "p1"})
	c.reconcileAllUntilStable()
	c.mustApply(c, &fsm.DeleteShare{ID: fleetShare})
	c.reconcileAllUntilStable()
	if old := c.View().Share(fleetShare); old != nil {
		return fmt.Errorf("the source cannot be deleted: %+v", old)
	}
	if c.mountAndHashFileTree(copied.Root) != data {
		return fmt.Errorf("%s has changed with its source", copied.Root)
	}
	c.mustApply(c, &fsm.DeleteShare{ID: "s-c"})
	c.reconcileAllUntilStable()
	for id, m := range c.nodes {
		if left, err := m.pool.List(context.Background()); err != nil || len(left) > 0 {
			return fmt.Errorf("left on %s: %+v, %w", id, left, err)
		}
	}
	return nil
}
