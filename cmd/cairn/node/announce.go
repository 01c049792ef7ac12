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

// announceInterval is the delay before a failed announcement is retried.
const announceInterval = 500 * time.Millisecond

// announceLoop announces the node at startup and after every change: a missing pool became
// available, the configuration was reloaded, or a network fence became usable.
func (n *Node) announceLoop(ctx context.Context) error {
	for returned := false; ; {
		if err := n.announce(ctx); err != nil {
			return err
		}
		if returned {
			n.waker.Dispatch(nil) // Wake the replicas that were waiting for the pool.
		}
		returned = false
		select {
		case <-n.poolReturned:
			returned = true
		case <-n.reannounce:
		case <-ctx.Done():
			return nil
		}
	}
}

// announceWhenFenceReady requests a new announcement once a network fence that was unusable becomes
// usable.
func (n *Node) announceWhenFenceReady(ctx context.Context, gate *fence.FencedExporter) {
	if gate.SupportError() == nil {
		return
	}
	select {
	case <-gate.Supported():
		n.requestAnnouncement()
	case <-ctx.Done():
	}
}

// awaitPools passes each missing pool to the replica actor when the pool becomes available. The
// actors are woken after the pool has been announced.
func (n *Node) awaitPools(ctx context.Context) {
	n.pools.AwaitMissing(ctx, func(p *pools.Pool) {
		n.logger.Info("pool is available again", "pool", p.Config.Name)
		n.actor.SetPool(p.ID, p.Driver())
		select {
		case n.poolReturned <- struct{}{}:
		default: // An announcement is already pending and will include this pool.
		}
	})
}

// announce publishes the node's addresses and pools to the cluster. It retries transient errors,
// such as a missing leader. Any other error stops the server.
func (n *Node) announce(ctx context.Context) error {
	timer := time.NewTicker(announceInterval)
	defer timer.Stop()
	for warned := false; ; {
		err := n.announceOnce(ctx)
		switch {
		case err == nil:
			n.logger.Info("node is a member", "address", n.config.advertisedAddress(n.config.Listen), "pools", len(n.pools))
			for _, pool := range n.pools {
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

func (n *Node) announceOnce(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	id, live := n.member.Identity(), n.live.Load()
	var rows []cairn.Pool
	for _, p := range n.pools {
		var row cairn.Pool
		var err error
		if cause := p.Missing(); cause != nil {
			row = p.MissingRow(id.Name, n.lookupPoolRow(ctx, p.ID), cause)
		} else if row, err = p.Row(ctx, n.exporters, n.fences); err != nil {
			return err
		}
		config := live.findPool(p.Config.Name)
		row.ReservedPercent, row.OverSubscriptionPercent = config.ReservedPercent, config.OverSubscriptionPercent
		rows = append(rows, row)
	}
	return n.member.Announce(ctx, cairn.Node{
		ID: id.Node, Name: id.Name, Address: n.config.advertisedAddress(n.config.Listen), HTTPAddress: n.config.advertisedAddress(n.config.HTTP),
		Zone: live.Zone, Labels: live.Labels, State: cairn.NodeUp, CommandVersion: fsm.CurrentVersion,
	}, rows)
}

// lookupPoolRow returns the cluster's record of a pool, or nil if this node cannot get it. A node
// that has just rejoined receives no state until it has announced itself, so it uses the pool
// records from its join response.
func (n *Node) lookupPoolRow(ctx context.Context, id cairn.PoolID) *cairn.Pool {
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
