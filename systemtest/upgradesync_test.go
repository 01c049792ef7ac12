//go:build upgrade

package systemtest

import (
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn/chaos/local"
)

// testUpgradeSyncVolume upgrades the nodes of a synchronous volume under a writer. Each version is
// the primary for mirrors of the other, and resynchronizes them. After every step, the volume and
// its snapshots must have exactly the acknowledged writes on all replicas.
func testUpgradeSyncVolume(t *testing.T, earlier string) {
	c := newClusterWithConfig(t, local.Config{Executable: earlier})
	c.mustSucceed(c.Start(t.Context(), 3))
	v := c.createSyncVolume("db", "mirrored", 3)
	// Snapshots of release 0.3.0 have no checksums, so two equal bad copies would outvote there.
	withoutSnapshots := c.createSyncVolumeOfSize("plain", "mirrored", 3, damagedOffset+4096)
	v.createSnapshot("before")
	first, second, last := v.Servers()[0], v.Servers()[1], v.Servers()[2]
	v.runStep("upgrade a mirror", func(v *syncVolume) {
		v.promoteTo(last)
		v.writeDuringRestart(first, binary)
	})
	v.runStep("promote the upgraded mirror", func(v *syncVolume) {
		v.promoteTo(first)
		v.createSnapshot("during")
	})
	v.runStep("kill an earlier mirror", func(v *syncVolume) { v.writeWithout(second) })
	v.runStep("downgrade the primary", func(v *syncVolume) { v.writeDuringRestart(first, earlier) })
	for _, s := range v.Servers() {
		v.runStep("upgrade "+s.Name, func(v *syncVolume) { v.writeDuringRestart(s, binary) })
	}
	c.UseExecutable(binary)
	v.runStep("kill the primary", func(v *syncVolume) {
		v.createSnapshot("after")
		v.writeWithout(v.serverOf(primaryIndex))
	})

	withoutSnapshots.runStep("two replicas have equal damage in a block without recent writes", func(v *syncVolume) {
		v.runUntilAccepted("volume", "scrub", v.name) // It waits until all blocks have checksums.
		for _, r := range v.awaitInSync().GetReplicas()[:2] {
			v.damageReplica(r, "damage")
		}
		v.runUntilAccepted("volume", "scrub", v.name)
		v.expectRepairedBlock()
	})

	c.mustSucceed(v.writer.Close())
	c.mustRun(nil, "volume", "detach", "db", "--host", "web1")
	v.runUntilAccepted("volume", "revert", "db", "before", "--yes")
	v.expectEqualReplicas(v.snapshots[v.findSnapshot("before")])
	c.awaitSameState()
}

// testUpgradeChecksums gives two of three replicas equal damage, in a volume and in its snapshot,
// before this version first opens them. Only the checksums of the earlier release identify the good
// copy: if they were computed again, the majority would prevail.
func testUpgradeChecksums(t *testing.T, earlier string) {
	c := newClusterWithConfig(t, local.Config{Executable: earlier, Patience: 3})
	c.mustSucceed(c.Start(t.Context(), 3))
	v := c.createSyncVolumeOfSize("db", "mirrored", 3, 1<<20)
	c.mustSucceed(v.writer.Close())
	v.writeFirstBlock("old")
	c.awaitOutput("volume show db", "checksums: complete")
	v.damageFirstBlock(2)
	c.mustRun(nil, "snapshot", "create", "volume/db", "before")
	v.writeFirstBlock("new")

	replicas := v.awaitInSync().GetReplicas()
	var stops errgroup.Group
	for _, s := range c.Servers() {
		stops.Go(func() error { return s.Stop(t.Context()) })
	}
	c.mustSucceed(stops.Wait())
	v.damageFirstBlockOf(replicas[:2])
	for _, s := range c.Servers() {
		s.Use(binary)
		c.mustSucceed(s.Start())
	}
	c.UseExecutable(binary)
	v.runUntilAccepted("volume", "scrub", "db")
	v.expectFirstBlock("new")
	c.mustRun(nil, "volume", "detach", "db", "--host", "web1")
	v.runUntilAccepted("volume", "revert", "db", "before", "--yes")
	v.awaitInSync()
	v.expectFirstBlock("old")
}

func (v *syncVolume) promoteTo(s *local.Server) {
	v.t.Helper()
	if v.serverOf(primaryIndex) != s {
		v.runUntilAccepted("share", "promote", v.id, "--to", s.Name)
	}
}

// writeDuringRestart restarts a server with another program, after its replica has missed writes.
func (v *syncVolume) writeDuringRestart(s *local.Server, program string) {
	v.t.Helper()
	v.mustSucceed(s.Stop(v.t.Context()))
	v.awaitWrites()
	v.restartWith(s, program)
}
