package node

import (
	"context"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/pools"
	"github.com/cairn-storage/cairn/drivers/fence"
	"github.com/cairn-storage/cairn/fsm"
)

// announceInterval is the delay before a node that starts calls the leader again.
const announceInterval = 500 * time.Millisecond

// republishNodeWhenFenceUsable waits until an exporter's fence is usable, and then requests that
// the node's pools be published to the cluster again. The fence is a packet filter that blocks
// clients when the node's lease expires. If it is already usable, the function does nothing.
func (n *Node) republishNodeWhenFenceUsable(ctx context.Context, gate *fence.FencedExporter) {
	if gate.SupportError() == nil {
		return
	}
	select {
	case <-gate.Supported():
		n.requestNodeRepublish()
	case <-ctx.Done():
	}
}

func (n *Node) publishNodeAndPools(ctx context.Context) error {
	release, err := n.pools.Pin(ctx)
	if err != nil {
		return err
	}
	defer release()
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	id, live := n.member.Identity(), n.live.Load()
	rows, err := n.core.DescribePools(ctx, n.describePool)
	if err != nil {
		return err
	}
	for i := range rows {
		row, settings := &rows[i], n.findPoolSpec(rows[i].Name)
		row.ReservedPercent, row.OverSubscriptionPercent, row.Storage = settings.ReservedPercent, settings.OverSubscriptionPercent, settings.Storage
		if row.Mount = ""; n.isDecodedByAll(fsm.PoolMountsVersion) {
			row.Mount = n.pools.Find(row.ID).Mount()
		}
	}
	if !n.isDecodedByAll(fsm.AddedPoolsVersion) {
		for i := range rows {
			rows[i].Storage = cairn.PoolStorage{}
		}
		defer n.republishIfPoolStorageDiffers()
	}
	return n.member.Announce(ctx, cairn.Node{
		ID: id.Node, Name: id.Name, Address: n.config.advertisedAddress(n.config.Listen), HTTPAddress: n.config.advertisedAddress(n.config.HTTP),
		Zone: live.Zone, Labels: live.Labels, State: cairn.NodeUp, CommandVersion: fsm.CurrentVersion, Portal: n.portalToPublish(),
	}, rows)
}

// describePool returns the record of a working pool, with the capabilities that depend on the node.
func (n *Node) describePool(ctx context.Context, p *pools.Pool) (cairn.Pool, error) {
	served := n.served()
	row, err := p.Describe(ctx, served.exporters(), served.fences())
	if err != nil {
		return row, err
	}
	n.config.ShareServers.addTenantCapability(&row)
	served.addAddressCapabilities(&row)
	served.addLocalDiskCapability(&row)
	if err := served.addVolumeShareCapabilities(ctx, &row, p.Driver()); err != nil {
		return row, fmt.Errorf("pool %q: %w", p.Config.Name, err)
	}
	served.addFenceCapability(&row)
	return row, nil
}
