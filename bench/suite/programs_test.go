package suite

import (
	"context"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/chaos/network"
	"github.com/cairn-storage/cairn/internal/testkit/busyclient"
)

// benchProgramPauses measures how long qemu-io, smbclient and libnfs wait when all three change nodes.
func (r *report) benchProgramPauses(b *testing.B, executable string) {
	c := startShareCluster(b, ext4Disk(), executable, 3, "[smb]\n")
	busy, err := busyclient.Start(c.ctx, busyclient.Config{
		Cluster: c.Cluster, FirstAddress: netip.MustParsePrefix("10.78.0.20" + network.ClientBits), Dir: b.TempDir(), Interval: 20 * time.Millisecond,
	})
	c.mustSucceed(err)
	c.mustSucceed(busy.AwaitSteadyUse(c.ctx))
	var node *local.Server
	gather := func() {
		for _, client := range busy.Clients {
			if active, _ := c.awaitReplicasInSync(client.Share); active != node {
				c.runCLI("share", "promote", client.Share, "--to", node.Name)
				c.awaitReplicasInSync(client.Share)
			}
		}
	}
	const powerLoss, promotion, drain, stop = "its machine loses power", "a promotion runs", "its node is drained", "its node stops cleanly"
	pauses := make(map[string][][]busyclient.Pause)
	measure := func(event string, disrupt func()) {
		measured, err := busy.Measure(c.ctx, disrupt)
		c.mustSucceed(err)
		pauses[event] = append(pauses[event], measured)
	}
	for round := range c.rounds {
		node = c.Servers()[round%3]
		gather()
		measure(stop, func() { c.mustSucceed(node.Stop(c.ctx)) })
		c.mustSucceed(c.Revive(c.ctx, node))
		measure(promotion, gather)
		measure(drain, func() { c.drainRoles(node, busy.Clients) })
		c.runCLI("node", "drain", node.Name, "--undo")
		gather()
		var reconnect func(context.Context) error
		measure(powerLoss, func() {
			reconnect, err = c.wires.Silence(c.ctx, node.Name, node.Host)
			c.mustSucceed(err)
			c.mustSucceed(node.Kill())
		})
		c.mustSucceed(reconnect(c.ctx))
		c.mustSucceed(c.Revive(c.ctx, node))
	}
	c.mustSucceed(busy.Stop(c.ctx))
	for _, event := range []string{powerLoss, promotion, drain, stop} {
		for i, client := range busy.Clients {
			one := row{title: fmt.Sprintf("busy client, longest pause of %s while %s", client.Name, event), unit: "s", goal: goalAtMost(2), missAnchor: sharesAnchor}
			if event == powerLoss {
				one.goal = goalAtMost(map[string]float64{"qemu-io": 5, "smbclient": 8, "libnfs": 8}[client.Name])
			}
			var totals []float64
			for _, round := range pauses[event] {
				one.figures, totals = append(one.figures, round[i].Response.Seconds()), append(totals, round[i].Total.Seconds())
			}
			if total := median(totals); total > median(one.figures) {
				one.detail = formatMeasurement(total) + " s with the grace period"
			}
			r.addRow(one)
		}
	}
}

// drainRoles drains a node, and waits until it serves none of the clients.
func (c shareCluster) drainRoles(node *local.Server, clients []*busyclient.Client) {
	c.runCLI("node", "drain", node.Name)
	for _, client := range clients {
		c.mustSucceed(local.Await(c.ctx, "the drain", func(context.Context) (bool, error) {
			return c.getShare(client.Share).GetReplicas()[0].GetNode() != node.Name, nil
		}))
	}
}
