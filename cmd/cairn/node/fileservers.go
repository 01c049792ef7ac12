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

// delayStart keeps an exporter's server from starting until the result is called, which may be nil.
func delayStart(exporter drivers.Exporter) func(context.Context) {
	if delayer, ok := exporter.(drivers.StartDelayer); ok {
		return delayer.DelayStart()
	}
	return nil
}

// startFileServerWithExports starts Ganesha or Samba once it has its exports again. A server that
// lacks an export answers with an error that applications see, whereas clients wait for one that is
// down. The node's state must be current, and its actors must be woken afterwards.
func (n *Node) startFileServerWithExports(ctx context.Context, group *errgroup.Group, server *protocolServer) {
	protocol, start := server.protocol, server.start
	if start == nil {
		return
	}
	if len(n.actor.MissingExports(ctx, protocol)) == 0 {
		n.startFileServer(ctx, protocol, start) // A new share must be reachable when its task ends.
		return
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
