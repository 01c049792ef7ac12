package systemtest

import (
	"strings"
	"testing"
)

// The node of a share server loses its link: first the uplink of its bridge, then the device itself.
func TestShareServerLeavesNodeWithoutLink(t *testing.T) {
	t.Parallel()
	skipWithoutTenantPrograms(t)
	withCustomNetwork(t, bridgeOfThree, func(t *testing.T, n *networkCluster) {
		startTenantCluster(n, []string{"shop"}, "")
		n.mustRun(nil, "type", "create", "safe", "--spec", "replication_type=dr", "--spec", "failover=auto", "--spec", "cairn:replication_interval=500ms")
		c := &tenant{cluster: n.cluster, name: "shop-flat", project: "shop"}
		c.createShares("shop:flat")
		tenants{c}.useShares()
		for _, fault := range []struct{ command, message string }{
			{"ip link set shop-NODE", "device shop-up of network shop: has no link"},
			{"ip -n NODE link set shop", "device shop of network shop: is down"},
		} {
			c.nfs.awaitReplicasInSync(2)
			c.smb.awaitReplicasInSync(2)
			old := c.nfs.activeServer()
			command := strings.Fields(strings.ReplaceAll(fault.command, "NODE", old.Name))
			n.mustSucceed(execCommand(append(command, "down")...))
			n.awaitStatusOutput("shop", old.Name, fault.message)
			c.nfs.awaitActiveReplicaMoved(old)
			tenants{c}.useShares()
			n.mustSucceed(execCommand(append(command, "up")...))
		}
	})
}
