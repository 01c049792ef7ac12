// Package assembly connects the parts of a node that decide where shares are served: the cluster
// member, the actors, replication, the leader's jobs and the detectors of faults. The server and
// chaos/virtual both run it, with their own pools, exporters and network.
//
// The caller calls Open, creates its exporters, and calls Assemble. It then registers the peer
// services, and runs Run, AcceptMirrors and a WatchPool for each pool.
package assembly

import (
	"context"
	"log/slog"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/actors/leader"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/actors/wake"
	"github.com/cairn-storage/cairn/barrier"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/pools"
	"github.com/cairn-storage/cairn/internal/loops"
	"github.com/cairn-storage/cairn/internal/portcheck"
	"github.com/cairn-storage/cairn/replication"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	"github.com/cairn-storage/cairn/rpc/peer"
)

// retryInterval is the delay before a node that starts calls the leader again.
const retryInterval = 500 * time.Millisecond

// Config is what a node needs to become a member of its cluster.
type Config struct {
	// Cluster gets the measurements of the pools and the leader's jobs from Open. No duty starts
	// before Run.
	Cluster cluster.Config
	// Pools returns the current pools. It must not block.
	Pools  func() pools.Set
	Loops  *loops.Tracker
	Logger *slog.Logger
	// Patience is the cluster's timeout scale factor. The default is 1.
	Patience int
	// Slowdown multiplies all intervals and timeouts, also those that Patience leaves alone. Only
	// simulations set it.
	Slowdown int
}

// Node is an assembled node.
type Node struct {
	// Open sets these fields.
	Member *cluster.Node
	Guard  *replica.Guard
	Free   *pools.FreeSpace

	// Assemble sets these fields.
	Runtime  *actors.Runtime
	Replicas *replica.Actor
	Locker   *replica.Locker
	Shares   *share.Actor
	Waker    *wake.Dispatcher
	Leader   *leader.Leader
	Ports    *portcheck.Checker

	config      Config
	parts       Parts
	self        cairn.NodeID
	started     chan struct{} // closed by Run
	republish   chan struct{} // signals that the node must publish its addresses and pools again
	poolChanged chan struct{} // signals that a pool has failed or returned
	status      *peer.Actors
	barrier     *barrier.Server
	connections *replication.Connections
	client      *replication.Client
	server      *replication.Server
}

// Open starts the cluster member, which the caller must close.
func Open(ctx context.Context, config Config) (_ *Node, err error) {
	config.Slowdown = max(1, config.Slowdown)
	config.Patience = max(1, config.Patience) * config.Slowdown
	n := &Node{config: config, started: make(chan struct{}), republish: make(chan struct{}, 1), poolChanged: make(chan struct{}, 1)}
	n.Free = pools.NewFreeSpace(config.Pools(), config.Patience, n.republish, config.Loops, config.Logger)
	n.Free.Measure(ctx)
	member := config.Cluster
	member.Free = n.Free.Bytes
	member.Latency = func(id cairn.PoolID) cairn.DiskLatency { return config.Pools().Latency(id) }
	member.Renewed = func(err error) { config.Loops.RecordResult(cairn.LoopID{Loop: cairn.LoopCertificate}, err) }
	member.SyncedKeys = func(err error) { config.Loops.RecordResult(cairn.LoopID{Loop: cairn.LoopKeys}, err) }
	member.SavedDowntime = func(err error) {
		config.Loops.RecordResult(cairn.LoopID{Loop: cairn.LoopState, Instance: "downtime"}, err)
	}
	member.CheckedSecondNetwork = func(err error) { config.Loops.RecordResult(cairn.LoopID{Loop: cairn.LoopNetwork}, err) }
	member.Duties = []func(context.Context){n.delayUntilStarted(func(ctx context.Context) { n.Leader.Run(ctx) })}
	for _, duty := range config.Cluster.Duties {
		member.Duties = append(member.Duties, n.delayUntilStarted(duty))
	}
	if n.Member, err = cluster.Open(ctx, member); err != nil {
		return nil, err
	}
	n.self = n.Member.Identity().Node
	n.Guard = &replica.Guard{Node: n.self, Viewer: n.Member, LeaseValid: n.Member.LeaseValid}
	return n, nil
}

// delayUntilStarted makes a duty wait for its components, because Raft may elect the node sooner.
func (n *Node) delayUntilStarted(duty func(context.Context)) func(context.Context) {
	return func(ctx context.Context) {
		select {
		case <-n.started:
			duty(ctx)
		case <-ctx.Done():
		}
	}
}

func (n *Node) slow(d time.Duration) time.Duration { return d * time.Duration(n.config.Slowdown) }

// Register adds the services that the assemblies of other nodes call.
func (n *Node) Register(server *grpc.Server) {
	n.Member.RegisterPeer(server)
	peerv1.RegisterActorServiceServer(server, n.status)
	peerv1.RegisterReplicationServiceServer(server, n.server)
	peerv1.RegisterBarrierServiceServer(server, n.barrier)
	peerv1.RegisterPortServiceServer(server, n.Ports)
}

// Run runs the node until ctx is cancelled, or until an error requires that it stops. It calls
// beforeWake when the node has applied the leader's log, and wakes no actor before that returns.
func (n *Node) Run(ctx context.Context, beforeWake func()) error {
	close(n.started)
	group, ctx := errgroup.WithContext(ctx)
	// A graceful stop must not wait for streams, because the failover of the remaining shares waits for it.
	context.AfterFunc(ctx, n.server.Close)
	group.Go(func() error { n.watchHints(ctx); return nil })
	group.Go(func() error { n.Free.Run(ctx); return nil })
	group.Go(func() error { return n.publishOnEveryChange(ctx) })
	group.Go(func() error {
		replica.WaitForLogCatchUp(ctx, n.Member, n.slow(retryInterval))
		group.Go(func() error { n.runChecks(ctx); return nil })
		group.Go(func() error { n.runScrubs(ctx); return nil })
		beforeWake()
		n.Waker.Run(ctx)
		return nil
	})
	group.Go(func() error { return n.awaitFatalError(ctx) })
	return group.Wait()
}

func (n *Node) awaitFatalError(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case err := <-n.Member.Stopped():
		return err
	}
}
