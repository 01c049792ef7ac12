package node

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
)

// fileServerStartTimeout limits the wait for Ganesha or Samba, whose start continues afterwards.
const fileServerStartTimeout = time.Minute

// delayStart keeps an exporter's server from starting before startFileServers lets it.
func (n *Node) delayStart(protocol cairn.Protocol, exporter drivers.Exporter) {
	if delayer, ok := exporter.(drivers.StartDelayer); ok {
		n.delayedStarts[protocol] = delayer.DelayStart()
	}
}

// startFileServers starts Ganesha and Samba once they have their exports again. A server that lacks
// an export answers with an error that applications see, whereas clients wait for one that is down.
// The node's state must be current, and its actors not woken yet.
func (n *Node) startFileServers(ctx context.Context, group *errgroup.Group) {
	for protocol, start := range n.delayedStarts {
		if len(n.actor.MissingExports(ctx, protocol)) == 0 {
			n.startFileServer(ctx, protocol, start) // A new share must be reachable when its task ends.
			continue
		}
		group.Go(func() error {
			missing := n.actor.WaitForExports(ctx, protocol)
			if ctx.Err() != nil {
				return nil
			}
			if len(missing) > 0 {
				n.logger.Warn("file server starts without some exports, whose clients get errors; see cairn status", "protocol", protocol, "missing", len(missing), "first", missing[0].String())
			}
			n.startFileServer(ctx, protocol, start)
			return nil
		})
	}
}

// startFileServer lets the actors repair or report the exports that the server has not accepted.
func (n *Node) startFileServer(ctx context.Context, protocol cairn.Protocol, start func(context.Context)) {
	ctx, cancel := context.WithTimeout(ctx, fileServerStartTimeout)
	defer cancel()
	start(ctx)
	n.actor.InvalidateExports(protocol)
	for id := range n.actor.ExportedRoots(protocol) {
		n.runtime.Wake(actors.Key{Kind: cairn.KindReplica, ID: string(id)})
	}
}
