package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/cluster/pools"
	"github.com/cairn-storage/cairn/drivers/fence"
	"github.com/cairn-storage/cairn/fsm"
)

// announceInterval is the delay before retrying to publish the node's addresses and pools.
const announceInterval = 500 * time.Millisecond

// publishNodeOnEveryChange publishes the node's addresses and pools to the cluster at startup. It
// publishes them again when a pool fails or returns, the configuration is reloaded, or packet
// filtering becomes usable.
func (n *Node) publishNodeOnEveryChange(ctx context.Context) error {
	for returned := false; ; {
		if err := n.publishNodeWithRetry(ctx); err != nil {
			return err
		}
		if returned {
			n.waker.Dispatch(nil) // Wake the replicas that were waiting for the pool.
		}
		returned = false
		select {
		case <-n.poolChanged:
			returned = true
		case <-n.reannounce:
		case <-ctx.Done():
			return nil
		}
	}
}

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

// handlePoolChange requests that the node's pools be published, and their actors woken.
func (n *Node) handlePoolChange() {
	select {
	case n.poolChanged <- struct{}{}:
	default: // A request is already pending and will cover this change.
	}
}

// publishNodeWithRetry publishes the node's addresses and pools to the cluster. It retries
// transient errors, such as a missing leader. Any other error stops the server.
func (n *Node) publishNodeWithRetry(ctx context.Context) error {
	timer := time.NewTicker(announceInterval)
	defer timer.Stop()
	for warned := false; ; {
		err := n.publishNodeAndPools(ctx)
		switch {
		case err == nil:
			n.logger.Info("node is a member", "address", n.config.advertisedAddress(n.config.Listen), "pools", len(n.pools.current()))
			for _, pool := range n.pools.current() {
				n.runtime.Wake(actors.Key{Kind: cairn.KindPool, ID: string(pool.ID)})
			}
			return nil
		case ctx.Err() != nil:
			return nil
		case !isTransient(err):
			return fmt.Errorf("announce: %w", err)
		case !warned:
			n.logger.Warn("cluster does not answer; retrying the node's announcement", "error", err)
			warned = true
		}
		select {
		case <-ctx.Done():
			return nil
		case <-timer.C:
		}
	}
}

// isTransient reports whether a retry may succeed after err.
func isTransient(err error) bool {
	return errors.Is(err, cairn.ErrUnavailable) || errors.Is(err, cairn.ErrUnknownOutcome) || errors.Is(err, cairn.ErrTimeout) ||
		errors.Is(err, context.DeadlineExceeded)
}

func (n *Node) publishNodeAndPools(ctx context.Context) error {
	n.publishing.Lock()
	defer n.publishing.Unlock()
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	id, live := n.member.Identity(), n.live.Load()
	var rows []cairn.Pool
	for _, p := range n.pools.current() {
		var row cairn.Pool
		var err error
		if cause := p.MissingDiskError(); cause != nil {
			row = p.DescribeMissing(id.Name, n.lookupPoolRecord(ctx, p.ID), cause)
		} else if fault := p.Fault(); !fault.Healthy() {
			row = p.DescribeFaulty(n.lookupPoolRecord(ctx, p.ID), fault)
		} else if row, err = n.describePool(ctx, p); err != nil {
			if n.member.Announced() { // The disk may be failing, which must not stop the server.
				return fmt.Errorf("%w: %w", err, cairn.ErrUnavailable)
			}
			return err
		}
		settings := n.findPoolSettings(p.Config.Name)
		row.ReservedPercent, row.OverSubscriptionPercent, row.Storage = settings.ReservedPercent, settings.OverSubscriptionPercent, settings.Storage
		rows = append(rows, row)
	}
	if !n.canPublishPoolStorage() {
		for i := range rows {
			rows[i].Storage = cairn.PoolStorage{}
		}
		defer n.republishIfPoolStorageDiffers()
	}
	return n.member.Announce(ctx, cairn.Node{
		ID: id.Node, Name: id.Name, Address: n.config.advertisedAddress(n.config.Listen), HTTPAddress: n.config.advertisedAddress(n.config.HTTP),
		Zone: live.Zone, Labels: live.Labels, State: cairn.NodeUp, CommandVersion: fsm.CurrentVersion,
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
	served.volumes().addAddressCapability(&row)
	if err := served.addVolumeShareCapabilities(ctx, &row, p.Driver()); err != nil {
		return row, fmt.Errorf("pool %q: %w", p.Config.Name, err)
	}
	served.addFenceCapability(&row)
	return row, nil
}

// lookupPoolRecord returns the cluster's record of a pool, or nil if it is unavailable. A node that
// has just rejoined receives no replicated state until it has published its addresses and pools.
// Until then, the record comes from the join response.
func (n *Node) lookupPoolRecord(ctx context.Context, id cairn.PoolID) *cairn.Pool {
	if n.member.HasEmptyLog() {
		_, name := id.Split()
		return pools.FindFormerPool(n.member.Identity(), name)
	}
	ctx, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	view, err := n.member.ReadView(ctx)
	if err != nil {
		view = n.member.View()
	}
	return view.Pool(id)
}
