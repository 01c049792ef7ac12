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

// announceInterval is how long the node waits before it tells the cluster of itself again, after that failed.
const announceInterval = 500 * time.Millisecond

// announceAll announces the node, and again when that has changed: a pool that was missing is there, the configuration was read anew, or
// the node has learned to keep clients away.
func (n *Node) announceAll(ctx context.Context) error {
	for returned := false; ; {
		if err := n.announce(ctx); err != nil {
			return err
		}
		if returned {
			n.waker.Dispatch(nil) // replicas have waited for it
		}
		returned = false
		select {
		case <-n.returned:
			returned = true
		case <-n.again:
		case <-ctx.Done():
			return nil
		}
	}
}

// announceFit tells the cluster when a node that could not keep clients away can.
func (n *Node) announceFit(ctx context.Context, gate *fence.Keeper) {
	if gate.Unfit() == nil {
		return
	}
	select {
	case <-gate.Fit():
		n.tellAgain()
	case <-ctx.Done():
	}
}

// awaitPools hands pools that were missing to the actors when they are there. Those begin when the cluster knows of it.
func (n *Node) awaitPools(ctx context.Context) {
	n.pools.AwaitMissing(ctx, func(p *pools.Pool) {
		n.logger.Info("pool is available again", "pool", p.Config.Name)
		n.actor.SetPool(p.ID, p.Driver())
		select {
		case n.returned <- struct{}{}:
		default: // the next announcement tells of this one, too
		}
	})
}

// announce tells the cluster where this node is and what it has, until it is heard. What can be mended by waiting, such as
// a cluster without a leader, is waited for; a refusal ends the server.
func (n *Node) announce(ctx context.Context) error {
	timer := time.NewTicker(announceInterval)
	defer timer.Stop()
	for told := false; ; {
		err := n.announceOnce(ctx)
		switch {
		case err == nil:
			n.logger.Info("node is a member", "address", n.config.advertised(n.config.Listen), "pools", len(n.pools))
			for _, pool := range n.pools {
				n.runtime.Wake(actors.Key{Kind: cairn.KindPool, ID: string(pool.ID)})
			}
			return nil
		case ctx.Err() != nil:
			return nil
		case !passing(err):
			return fmt.Errorf("announce: %w", err)
		case !told:
			n.logger.Warn("cluster does not answer; the node keeps asking", "error", err)
			told = true
		}
		select {
		case <-ctx.Done():
			return nil
		case <-timer.C:
		}
	}
}

// passing reports whether an error may go away by itself.
func passing(err error) bool {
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
		if why := p.Missing(); why != nil {
			row = p.MissingRow(id.Name, n.known(ctx, p.ID), why)
		} else if row, err = p.Row(ctx, n.exporters, n.gates); err != nil {
			return err
		}
		config := live.pool(p.Config.Name)
		row.ReservedPercent, row.OverSubscriptionPercent = config.ReservedPercent, config.OverSubscriptionPercent
		rows = append(rows, row)
	}
	return n.member.Announce(ctx, cairn.Node{
		ID: id.Node, Name: id.Name, Address: n.config.advertised(n.config.Listen), HTTPAddress: n.config.advertised(n.config.HTTP),
		Zone: live.Zone, Labels: live.Labels, State: cairn.NodeUp, CommandVersion: fsm.CurrentVersion,
	}, rows)
}

// known is what the cluster knows of a pool; nil if this node cannot find out. One that has just joined again gets no state before it has announced
// itself, and goes by what it was told when it joined.
func (n *Node) known(ctx context.Context, id cairn.PoolID) *cairn.Pool {
	if n.member.Blank() {
		_, name := id.Split()
		return pools.Former(n.member.Identity(), name)
	}
	ctx, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	view, err := n.member.ReadView(ctx)
	if err != nil {
		view = n.member.View()
	}
	return view.Pool(id)
}
