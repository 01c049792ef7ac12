package node

import (
	"cmp"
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
	if !n.isDecodedByAll(fsm.AddedPoolsVersion) {
		defer n.republishIfPoolStorageDiffers()
	}
	rows, err := n.describePools(ctx)
	if err != nil {
		return err
	}
	id, live := n.member.Identity(), n.live.Load()
	return n.member.Announce(ctx, cairn.Node{
		ID: id.Node, Name: id.Name, Address: n.config.advertisedAddress(n.config.Listen), HTTPAddress: n.config.advertisedAddress(n.config.HTTP),
		Zone: live.Zone, Labels: live.Labels, State: cairn.NodeUp, CommandVersion: fsm.CurrentVersion, Portal: n.portalToPublish(),
	}, rows)
}

// publishPools registers only the pools. A registration of the node would make its shares resume.
func (n *Node) publishPools(ctx context.Context) error {
	release, err := n.pools.Pin(ctx)
	if err != nil {
		return err
	}
	defer release()
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	rows, err := n.describePools(ctx)
	if err != nil {
		return err
	}
	self := n.member.Identity().Node
	result, err := n.member.Apply(ctx, fsm.Meta{At: time.Now().UnixNano(), Actor: "node/" + string(self)}, &fsm.RegisterPools{Node: self, Pools: rows})
	return cmp.Or(err, result.Err)
}

// describePools returns the records of the pinned pools, without the fields that another node might
// not decode.
func (n *Node) describePools(ctx context.Context) ([]cairn.Pool, error) {
	rows, err := n.core.DescribePools(ctx, n.describePool)
	for i := range rows {
		row, settings := &rows[i], n.findPoolSpec(rows[i].Name)
		row.ReservedPercent, row.OverSubscriptionPercent = settings.ReservedPercent, settings.OverSubscriptionPercent
		row.Storage, row.Mount = cairn.PoolStorage{}, ""
		if n.isDecodedByAll(fsm.AddedPoolsVersion) {
			row.Storage = settings.Storage
		}
		if n.isDecodedByAll(fsm.PoolMountsVersion) {
			row.Mount = n.pools.Find(row.ID).Mount()
		}
	}
	return rows, err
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
