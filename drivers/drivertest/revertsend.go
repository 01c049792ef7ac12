package drivertest

import (
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

func (c *poolCase) testSendAfterRevert() { c.checkSendAfterRevert(transferSnapshotAction) }

func (c *poolCase) testExchangeAfterRevert() { c.checkSendAfterRevert(archiveTransferAction) }

// checkSendAfterRevert reverts r1 past snapshot s2, which r2 already has, and continues to
// replicate. The next stream starts from s2, or from s1 if the pool reports s2 as detached.
func (c *poolCase) checkSendAfterRevert(transfer func(from, to cairn.ReplicaID, epoch uint64, snap, base cairn.SnapshotID) Action) {
	c.setUpReplicationSource(false)
	c.runActions(transfer("r1", "r2", 1, "s1", ""), transfer("r1", "r2", 1, "s2", "s1"), snapshotAction("r1", 1, "s3"))
	before := c.observePool()
	c.runActions(revertAction("r1", 1, "s1"))
	for _, since := range []cairn.SnapshotID{"s2", "s3"} {
		if n, err := c.p.(drivers.Sender).Changed(c.ctx, "r1", since); n == 0 || err != nil {
			c.Errorf("Changed since %s after a revert to s1 = %d, %v; want more than 0", since, n, err)
		}
	}
	c.runActions(snapshotAction("r1", 1, "s4"), writeTestDataAction("r1", "four"), snapshotAction("r1", 1, "s5"))
	base := cairn.SnapshotID("s2")
	if slices.ContainsFunc(c.mustStat("r1").Snapshots, func(s drivers.SnapshotObject) bool { return s.ID == base && s.Detached }) {
		base = "s1"
		c.runActions(revertAction("r2", 1, base))
	}
	c.runActions(transfer("r1", "r2", 1, "s4", base), transfer("r1", "r2", 1, "s5", "s4"))
	seen := c.observePool()
	for name, want := range map[string]string{"r2@s2": before.Prints["r1@s2"], "r2@s4": before.Prints["r1@s1"], "r2@s5": seen.Prints["r1"]} {
		if seen.Prints[name] != want {
			c.Errorf("after the streams that follow a revert, %s is not %s:\n%s", name, shortHash(want), seen)
		}
	}
}
