package drivertest

import (
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tree"
)

func canMeasureUsage(p drivers.Pool) bool { _, ok := p.(drivers.Measurer); return ok }

func (c *poolCase) testMeasureAgreesWithUsage() {
	if all := c.mustMeasureUsage(); len(all) != 0 {
		c.Errorf("Measure() of an empty pool = %+v, want nothing", all)
	}
	c.mustCreate("r1", 1, gib)
	c.mustCreate("r2", 1, gib)
	c.runActions(writeTestDataAction("r1", "one"))
	if s, ok := c.p.(drivers.Snapshotter); ok {
		_, err := s.CreateSnapshot(c.ctx, "r1", 1, "s1")
		c.must(err)
	}
	for _, id := range []cairn.ReplicaID{"r1", "r2"} {
		// Call Usage before Measure, because only Usage waits until all writes are accounted for.
		want, err := c.p.(drivers.UsageReporter).Usage(c.ctx, id)
		c.must(err)
		info, err := c.p.Info(c.ctx)
		c.must(err)
		slack := int64(0)
		// Allow a difference, because the file system may be freeing blocks in the background.
		if info.Layout == drivers.LayoutFileSystem {
			slack = 1 << 20
		}
		all := c.mustMeasureUsage()
		if got := c.bytesOfAmount(all[id].Amount); got < max(0, want-slack) || got > want+slack || got == 0 && want > 0 || len(all) != 2 {
			c.Errorf("Measure() of %s = %d bytes, want %d as from Usage; %d replicas measured", id, got, want, len(all))
		}
	}
	if _, ok := c.p.(drivers.Snapshotter); !ok {
		return
	}
	snapshots := c.mustMeasureUsage()["r1"].Snapshots
	if got := c.bytesOfAmount(snapshots["s1"]); len(snapshots) != 1 || got == 0 || got < drivers.Unknown {
		c.Errorf("snapshot s1 holds %d bytes: %+v", got, snapshots)
	}
}

func (c *poolCase) mustMeasureUsage() map[cairn.ReplicaID]drivers.ReplicaUsage {
	c.Helper()
	all, err := c.p.(drivers.Measurer).Measure(c.ctx)
	c.must(err)
	return all
}

// bytesOfAmount returns the used bytes that a drivers.Amount describes. If the pool returned a path
// instead of a count, it adds up the files there.
func (c *poolCase) bytesOfAmount(amount drivers.Amount) int64 {
	c.Helper()
	if amount.Files == "" {
		return amount.Bytes
	}
	size, err := tree.SizeOf(c.ctx, unix.AT_FDCWD, amount.Files)
	c.must(err)
	return size.Used
}
