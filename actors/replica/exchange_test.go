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

// TestCrashMoveToAnotherDriver ends the process of either node after any step of a move from one driver to another: the share comes to the new
// pool with its data and its snapshot, and leaves nothing in the old one.
func TestCrashMoveToAnotherDriver(t *testing.T) {
	t.Run("dir to zfs, simulated", func(t *testing.T) { t.Parallel(); sweepMoves(t, dirDisks, simDisks, 12) })
	t.Run("zfs, simulated, to dir", func(t *testing.T) { t.Parallel(); sweepMoves(t, simDisks, dirDisks, 12) })
}

// TestCrashMoveToBtrfs is TestCrashMoveToAnotherDriver on file systems of its own.
func TestCrashMoveToBtrfs(t *testing.T) {
	inMounts(t, func(t *testing.T) { sweepMoves(t, dirDisks, btrfsDisks, 12) })
}

// between has the pool of the first node on other disks than that of the second.
func between(t *testing.T, from, to func(*testing.T) *disks) *disks {
	first, second := from(t), to(t)
	return &disks{driver: "another", caps: drivers.CapabilitiesOf(&dir.Pool{}), open: func(m *member) drivers.Pool {
		if m.id == "node-1" {
			return first.open(m)
		}
		return second.open(m)
	}}
}

func sweepMoves(t *testing.T, from, to func(*testing.T) *disks, usual int) {
	points := map[cairn.NodeID]int{}
	clean := newCopying(t, between(t, from, to))
	check := clean.moveAway(func() {
		for _, m := range clean.nodes {
			m.steps = 1 << 20
		}
	})
	for id, m := range clean.nodes {
		points[id], m.steps = 1<<20-m.steps, 0
	}
	if err := check(); err != nil {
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
			c := newCopying(t, between(t, from, to))
			m := c.nodes[id]
			check := c.moveAway(func() { m.steps = at })
			c.restart(m)
			c.wait()
			if err := check(); err != nil {
				t.Fatalf("crash of %s at %d of %d: %v", id, at, points[id], err)
			}
		}
	}
}

// moveAway moves the share to the pool of another driver. Just before it calls begin. Nodes that die start again. check says what is wrong with it afterwards.
func (c *copying) moveAway(begin func()) (check func() error) {
	c.Helper()
	snapshot, data := c.hash(c.object("r1").Snapshots[0].Root), c.hash(c.object("r1").Root)
	begin()
	c.must(c, &fsm.MoveShare{Share: fleetShare, Task: "m1", From: "r1", To: fsm.Placement{ID: "r2", Pool: "node-2/data"}})
	for range 5 {
		c.wait()
		for _, m := range c.nodes {
			if m.dead {
				c.restart(m)
			}
		}
	}
	return func() error { return c.moved(snapshot, data) }
}

func (c *copying) moved(snapshot, data string) error {
	c.Helper()
	v := c.View()
	if move := v.Move(fleetShare); move.State != cairn.TaskSucceeded {
		return fmt.Errorf("the move has not succeeded: %+v, %v", move, v.MoveWaits(move)) //nolint:errorlint // may be nil
	}
	moved, err := c.nodes["node-2"].pool.Stat(context.Background(), "r2")
	if err != nil {
		return err
	}
	i := slices.IndexFunc(moved.Snapshots, func(s drivers.SnapshotObject) bool { return s.ID == "p1" })
	switch {
	case i < 0 || c.hash(moved.Snapshots[i].Root) != snapshot:
		return fmt.Errorf("the snapshot is not as it was: %+v", moved.Snapshots)
	case c.hash(moved.Root) != data:
		return fmt.Errorf("%s has other data than before the move", moved.Root)
	case v.Replica("r1") != nil || c.served() != c.nodes["node-2"]:
		return fmt.Errorf("%+v is there still, or the share is served elsewhere", v.Replica("r1"))
	}
	left, err := c.nodes["node-1"].pool.List(context.Background())
	if len(left) > 0 {
		return fmt.Errorf("left in the old pool: %+v", left)
	}
	return err
}
