//go:build upgrade

package systemtest

import (
	"os"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	wires "github.com/cairn-storage/cairn/chaos/network"
)

// testUpgradeShareServers upgrades a cluster that serves NFS and SMB in a share network. The client
// must reach all its files with the same address and password after each node's upgrade, and after
// a failover. The share server must also accept a new share.
func testUpgradeShareServers(t *testing.T, earlier string) {
	skipWithoutTenantPrograms(t)
	withNetworkOf(t, local.Config{Executable: earlier}, 10*time.Minute, bridgeOfThree, func(t *testing.T, n *networkCluster) {
		current, err := wires.Wrap(binary, t.TempDir(), "cairn-in-network")
		n.mustSucceed(err)
		startTenantCluster(n, []string{"shop"}, "")
		n.mustRun(nil, "type", "create", "safe", "--spec", "replication_type=dr", "--spec", "failover=auto", "--spec", "cairn:replication_interval=500ms")
		c := &tenant{cluster: n.cluster, name: "shop-vxlan", project: "shop"}
		c.createShares("overlay:vxlan:1")
		all := tenants{c}
		all.useShares()
		if !c.isServedBy(earlier) {
			t.Fatal("the share server does not run the earlier program")
		}

		for _, s := range n.Servers() {
			// A slow restart causes a failover, which would lose the files that a standby lacks.
			for _, share := range []*replicatedShare{c.nfs, c.smb} {
				share.awaitReplicasInSync(2)
				share.awaitNoReplicationLag()
			}
			n.restartWith(s, current)
			all.useShares()
		}
		if c.isServedBy(earlier) {
			t.Fatal("the share server still runs the earlier program")
		}

		n.UseExecutable(current)
		all.testFailover("kill -9", (*local.Server).Kill, (*local.Server).Start)
		added := c.createAndAllow("share", "create", "added", "--size", "16MiB", "--proto", "nfs", "--type", "safe", "--replicas", "2", "--network", c.name, "--near", c.nfsID)
		if added.GetServer() != c.server {
			t.Errorf("the new share has the server %s, want %s", added.GetServer(), c.server)
		}
		c.writeOverNFS("added", "file")
		c.expectOverNFS("added", "file")
		n.awaitSameState()
	})
}

// isServedBy reports whether the tenant's share server runs the given program.
func (c *tenant) isServedBy(program string) bool {
	c.t.Helper()
	want, err := os.Stat(program)
	c.mustSucceed(err)
	got, err := os.Stat(c.findProcess() + "/exe")
	c.mustSucceed(err)
	return os.SameFile(got, want)
}
