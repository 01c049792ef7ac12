package assembly

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/loops"
	"github.com/cairn-storage/cairn/rpc/server"
)

// RunWitness replaces Assemble and Run on a witness, which has no pools and no actors. The caller
// registers only Member's peer service. describe returns the node's zone and labels.
func (n *Node) RunWitness(ctx context.Context, describe func() cairn.Node) error {
	n.parts.Publish = func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, n.slow(2*lookupTimeout))
		defer cancel()
		return n.Member.Announce(ctx, describe(), nil)
	}
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return n.publishOnEveryChange(ctx) })
	group.Go(func() error { return n.awaitFatalError(ctx) })
	group.Go(func() error {
		n.config.Loops.RunPeriodicCheck(ctx, cairn.LoopID{Loop: cairn.LoopState}, CheckInterval*time.Duration(n.config.Patience), n.checkReplicatedStateHealth)
		return nil
	})
	reporter := &loops.Reporter{
		Node: n.self, Tracker: n.config.Loops, Cluster: n.Member, Logger: n.config.Logger, TimeoutScale: n.config.Patience, Slowdown: n.config.Slowdown,
	}
	group.Go(func() error { reporter.Run(ctx); return nil })
	return group.Wait()
}

// WitnessAPIConfig replaces APIConfig on a witness.
func (n *Node) WitnessAPIConfig() server.Config {
	return server.Config{
		Self: n.self, IsWitness: true, State: n.Member, Leadership: n.Member, Membership: membership{n.Member, n}, Authority: n.Member,
		Storage: server.Storage{PoolFree: n.Member.PoolFree},
	}
}
