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

// TestCrashCopyOfShare ends the process of the source's or the copy's node after any step of a copy that is made in one step. New ones over
// the same disks come to the whole copy, and leave no snapshot of the source: that can be deleted, and all disks are empty then.
func TestCrashCopyOfShare(t *testing.T) {
	linked := func(t *testing.T) *disks {
		d := simDisks(t)
		d.caps = append(slices.Clone(d.caps), cairn.CapLinkedClone)
		slices.Sort(d.caps)
		return d
	}
	for name, c := range map[string]struct {
		disks func(*testing.T) *disks
		pool  cairn.PoolID
		usual int
	}{
		"dir, cloned":                  {dirDisks, "node-1/data", 3},
		"dir, sent to another node":    {dirDisks, "node-2/data", 6},
		"zfs, sent to its own pool":    {linked, "node-1/data", 8},
		"zfs, sent to another machine": {linked, "node-2/data", 12},
	} {
		t.Run(name, func(t *testing.T) { t.Parallel(); sweepCopiesOfShare(t, c.disks, c.pool, c.usual) })
	}
}

// TestCrashCopyOfShareBtrfs is TestCrashCopyOfShare on a file system of its own.
func TestCrashCopyOfShareBtrfs(t *testing.T) {
	inMounts(t, func(t *testing.T) { sweepCopiesOfShare(t, btrfsDisks, "node-1/data", 6) })
}

func sweepCopiesOfShare(t *testing.T, disks func(*testing.T) *disks, pool cairn.PoolID, usual int) {
	points := map[cairn.NodeID]int{}
	clean := newCopying(t, disks(t))
	for _, m := range clean.nodes {
		m.steps = 1 << 20
	}
	clean.copyShare(pool)
	clean.settle()
	for id, m := range clean.nodes {
		points[id], m.steps = 1<<20-m.steps, 0
	}
	if err := clean.isCopy(pool); err != nil {
		t.Fatal(err)
	}
	seed, every := testseed.Get(t), drivertest.Every(t, usual)
	t.Logf("seed %d, one crash point in %d of %v", seed, every, points)
	random := rand.New(rand.NewPCG(seed, 0))
	for _, id := range slices.Sorted(maps.Keys(points)) {
		for at := 1; at <= points[id]; at++ {
			if random.IntN(every) != 0 {
				continue
			}
			c := newCopying(t, disks(t))
			m := c.nodes[id]
			m.steps = at
			c.copyShare(pool)
			c.settle()
			if !m.dead {
				t.Fatalf("point %d of %d of %s was not reached", at, points[id], id)
			}
			c.restart(m)
			c.settle()
			if err := c.isCopy(pool); err != nil {
				t.Fatalf("crash of %s at %d of %d: %v", id, at, points[id], err)
			}
		}
	}
}

func (c *copying) copyShare(pool cairn.PoolID) {
	c.Helper()
	create := fsm.CreateShare{
		Share: cairn.Share{
			ID: "s-c", Project: "web", Name: "c", Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: "copies", Size: 256 * mib, Source: "p-c", CopyOf: fleetShare,
		},
		Replicas: []fsm.Placement{{ID: "r-c", Pool: pool}},
	}
	c.must(c, &fsm.CreateFromSnapshot{Create: fsm.CreateFencedShare{Create: create}})
}

// isCopy makes sure that the copy has the data of now, and that source and copy are independent of each other.
func (c *copying) isCopy(pool cairn.PoolID) error {
	node, _ := pool.Split()
	share := c.View().Share("s-c")
	copied, err := c.nodes[node].pool.Stat(context.Background(), "r-c")
	source := c.object("r1")
	switch {
	case err != nil:
		return fmt.Errorf("%w: %+v", err, share)
	case share.Status != cairn.StatusAvailable || !share.Fault.Healthy() || !copied.Ready || len(copied.Snapshots) > 0:
		return fmt.Errorf("share %+v, object %+v", share, copied)
	case c.hash(copied.Root) != c.hash(source.Root):
		return fmt.Errorf("%s has other data than %s", copied.Root, source.Root)
	case len(source.Snapshots) != 1 || source.Snapshots[0].ID != "p1":
		return fmt.Errorf("source has snapshots %+v", source.Snapshots)
	}
	data := c.hash(copied.Root)
	c.must(c, &fsm.DeleteSnapshot{ID: "p1"})
	c.settle()
	c.must(c, &fsm.DeleteShare{ID: fleetShare})
	c.settle()
	if old := c.View().Share(fleetShare); old != nil {
		return fmt.Errorf("the source does not go: %+v", old)
	}
	if c.hash(copied.Root) != data {
		return fmt.Errorf("%s has changed with its source", copied.Root)
	}
	c.must(c, &fsm.DeleteShare{ID: "s-c"})
	c.settle()
	for id, m := range c.nodes {
		if left, err := m.pool.List(context.Background()); err != nil || len(left) > 0 {
			return fmt.Errorf("left on %s: %+v, %w", id, left, err)
		}
	}
	return nil
}
