package systemtest

import (
	"net/netip"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/internal/testkit/busyclient"
)

func TestBusyClientsContinue(t *testing.T) {
	t.Parallel()
	if err := busyclient.CheckMachine(); err != nil {
		t.Skip(err)
	}
	withQEMUAndVolumeShares(t, func(c *volumeShareCluster) {
		busy, err := busyclient.Start(c.ctx, busyclient.Config{
			Cluster: c.Cluster, FirstAddress: netip.MustParsePrefix(serviceAddress + bridgeBits), Dir: c.t.TempDir(), Interval: 50 * time.Millisecond,
		})
		c.mustSucceed(err)
		victim := c.Servers()[2]
		gather := func() {
			for _, client := range busy.Clients {
				share := &replicatedShare{c.cluster, client.Share, ""}
				if share.awaitReplicasInSync(3); share.activeServer() != victim {
					c.mustRun(nil, "share", "promote", share.name, "--to", victim.Name)
					share.awaitReplicasInSync(3)
				}
			}
		}
		expectProgress := func(event string, disrupt func()) {
			pauses, err := busy.Measure(c.ctx, disrupt)
			c.mustSucceed(err)
			for i, client := range busy.Clients {
				c.t.Logf("%s: %s pauses for %s", event, client.Name, pauses[i])
			}
		}
		c.mustSucceed(busy.AwaitSteadyUse(c.ctx))
		gather()
		expectProgress("clean stop", func() { c.mustSucceed(victim.Stop(c.ctx)) })
		c.mustSucceed(victim.Start())
		c.mustSucceed(c.AwaitUp(c.ctx, victim))
		expectProgress("promotion", gather)
		expectProgress("power failure", func() { c.silence(victim) })
		c.mustSucceed(busy.Stop(c.ctx))
	})
}
