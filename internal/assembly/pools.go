package assembly

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/cluster/pools"
)

const lookupTimeout = 5 * time.Second

// WatchPool probes and times a pool's disk, waits for it if it is missing, and closes it if it is
// dead, until ctx is done.
func (n *Node) WatchPool(ctx context.Context, p *pools.Pool) {
	var running sync.WaitGroup
	defer running.Wait()
	changed := func() { signal(n.poolChanged) }
	running.Go(func() { pools.Set{p}.RunProbes(ctx, n.config.Patience, changed, n.config.Logger) })
	for {
		running.Go(func() { p.WatchMissingDisk(ctx, n.Republish) })
		pools.Set{p}.AwaitMissingDisks(ctx, func(*pools.Pool) {
			n.config.Logger.Info("pool is available again", "pool", p.Config.Name)
			n.Replicas.SetPool(p.ID, p.Driver())
			changed()
		})
		if !p.AwaitUnreadableDisk(ctx, n.config.Patience) {
			return
		}
		err := p.CloseFailedDisk(ctx, func(ctx context.Context) error {
			n.Replicas.SetPool(p.ID, p.Driver())
			return n.Replicas.CloseReplicasIn(ctx, p.ID)
		})
		if err != nil { // ctx is done.
			return
		}
		n.config.Logger.Warn("pool's failed disk is closed, and can be unmounted", "pool", p.Config.Name)
		changed()
	}
}

// Republish makes the node publish its addresses and pools to the cluster again.
func (n *Node) Republish() { signal(n.republish) }

// RepublishAndWake is like Republish, and then wakes the replicas that wait for a pool.
func (n *Node) RepublishAndWake() { signal(n.poolChanged) }

func signal(requests chan<- struct{}) {
	select {
	case requests <- struct{}{}:
	default: // A request is already pending and will cover this change.
	}
}

// publishOnEveryChange publishes the node's addresses and pools at startup, when a pool fails or
// returns, and on request.
func (n *Node) publishOnEveryChange(ctx context.Context) error {
	for returned := false; ; {
		if err := n.publishWithRetry(ctx); err != nil {
			return err
		}
		if returned {
			n.Waker.Dispatch(nil) // Wake the replicas that were waiting for the pool.
		}
		returned = false
		select {
		case <-n.poolChanged:
			returned = true
		case <-n.republish:
		case <-ctx.Done():
			return nil
		}
	}
}

// publishWithRetry retries transient errors, such as a missing leader. Any other error stops the node.
func (n *Node) publishWithRetry(ctx context.Context) error {
	timer := time.NewTicker(n.slow(retryInterval))
	defer timer.Stop()
	for warned := false; ; {
		err := n.parts.Publish(ctx)
		switch {
		case err == nil:
			n.config.Logger.Info("node is a member", "address", n.config.Cluster.Advertise, "pools", len(n.config.Pools()))
			for _, pool := range n.config.Pools() {
				n.Runtime.Wake(actors.Key{Kind: cairn.KindPool, ID: string(pool.ID)})
			}
			return nil
		case ctx.Err() != nil:
			return nil
		case !isTransient(err):
			return fmt.Errorf("announce: %w", err)
		case !warned:
			n.config.Logger.Warn("cluster does not answer; retrying the node's announcement", "error", err)
			warned = true
		}
		select {
		case <-ctx.Done():
			return nil
		case <-timer.C:
		}
	}
}

// DescribePools returns the records of the pools, with their faults. It calls describe for those
// that work.
func (n *Node) DescribePools(ctx context.Context, describe func(context.Context, *pools.Pool) (cairn.Pool, error)) (rows []cairn.Pool, err error) {
	for _, p := range n.config.Pools() {
		var row cairn.Pool
		if fault := p.Fault(); !fault.Healthy() {
			row = p.DescribeFaulty(n.lookupPoolRecord(ctx, p.ID), fault)
		} else if cause := p.MissingDiskError(); cause != nil {
			row = p.DescribeMissing(n.Member.Identity().Name, n.lookupPoolRecord(ctx, p.ID), cause)
		} else if row, err = describe(ctx, p); err != nil {
			if n.Member.Announced() { // The disk may be failing, which must not stop the server.
				return nil, fmt.Errorf("%w: %w", err, cairn.ErrUnavailable)
			}
			return nil, err
		}
		rows = append(rows, row)
	}
	return rows, nil
}

// isTransient reports whether a retry may succeed after err.
func isTransient(err error) bool {
	return errors.Is(err, cairn.ErrUnavailable) || errors.Is(err, cairn.ErrUnknownOutcome) || errors.Is(err, cairn.ErrTimeout) ||
		errors.Is(err, context.DeadlineExceeded)
}

// lookupPoolRecord returns the cluster's record of a pool, or nil if it is unavailable. A node that
// has just rejoined receives no replicated state until it has published its addresses and pools.
// Until then, the record comes from the join response.
func (n *Node) lookupPoolRecord(ctx context.Context, id cairn.PoolID) *cairn.Pool {
	if n.Member.HasEmptyLog() {
		_, name := id.Split()
		return pools.FindFormerPool(n.Member.Identity(), name)
	}
	ctx, cancel := context.WithTimeout(ctx, n.slow(lookupTimeout))
	defer cancel()
	view, err := n.Member.ReadView(ctx)
	if err != nil {
		view = n.Member.View()
	}
	return view.Pool(id)
}
