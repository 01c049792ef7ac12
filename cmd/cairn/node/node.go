package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/actors/group"
	"github.com/cairn-storage/cairn/actors/leader"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/actors/saver"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/actors/wake"
	"github.com/cairn-storage/cairn/audit"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/cluster/pools"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/admission"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/loops"
	"github.com/cairn-storage/cairn/console"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/fence"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/webdav"
	"github.com/cairn-storage/cairn/failover"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/gateway"
	"github.com/cairn-storage/cairn/replication"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	"github.com/cairn-storage/cairn/rpc/peer"
	"github.com/cairn-storage/cairn/rpc/server"
	"github.com/cairn-storage/cairn/tracing"
	"github.com/cairn-storage/cairn/webhook"
)

// closeTimeout is how long calls and passes in progress get when the server stops; handOverTimeout is for the leadership.
const (
	closeTimeout    = 5 * time.Second
	handOverTimeout = 2 * time.Second
)

// Node is a server that runs. Its parts are started by Open and Serve and ended by Serve, in this order: no new requests,
// no new passes of actors, then the member of the cluster.
type Node struct {
	config Config
	logger *slog.Logger
	member *cluster.Node
	pools  pools.Set
	// exporters serve the shares of this node, by protocol.
	exporters map[cairn.Protocol]drivers.Exporter
	runtime   *actors.Runtime
	actor     *replica.Actor
	waker     *wake.Dispatcher
	traces    *tracing.Tracer
	loops     loops.Tracker
	fencer    *replica.Fencer
	// gates stand before the exporters whose servers go on without this process.
	gates   map[cairn.Protocol]*fence.Keeper
	volumes *volumeServer // nil without NBD
	gauges
	copies   *replicator
	gateway  *gateway.Gateway
	console  *console.Console
	webhooks []*webhook.Sender
	failover *leader.Leader
	grpc     *grpc.Server
	http     *http.Server
	port     net.Listener  // of http
	returned chan struct{} // a pool that was missing is there
	reloads
}

// reloads is what may change while the server runs.
type reloads struct {
	live        atomic.Pointer[Config]
	credentials credentials    // of the HTTP port
	level       *slog.LevelVar // of the log; nil if it cannot be changed
	again       chan struct{}  // the node has something else to tell of itself
	audit       *audit.Log
}

// Open puts a server together. Both ports are bound, nothing is served yet.
func Open(ctx context.Context, config Config, drivers map[string]OpenPool, logger *slog.Logger) (_ *Node, err error) {
	id, err := cluster.LoadIdentity(config.DataDir)
	if err != nil {
		return nil, err
	}
	if config.Name != "" && config.Name != id.Name {
		return nil, fmt.Errorf("data directory %s: belongs to node %s, but the configuration is for %s: %w", config.DataDir, id.Name, config.Name, cairn.ErrPrecondition)
	}
	n := &Node{config: config, logger: logger.With("node", id.Name), returned: make(chan struct{}, 1)}
	n.audit = audit.Open(config.Log.Audit, n.logger)
	n.again = make(chan struct{}, 1)
	n.live.Store(&config)
	own, err := config.HTTPS.Load()
	if err != nil {
		return nil, err
	}
	n.credentials.own.Store(own)
	defer func() {
		if err != nil {
			err = errors.Join(err, n.abandon())
		}
	}()
	logVersions(ctx, Tools(config), tool.NewMachine(), n.logger)
	if n.pools, err = openPools(ctx, id.Node, config, drivers, n.logger); err != nil {
		return nil, err
	}
	if n.port, err = listen("http", config.HTTP); err != nil {
		return nil, err
	}
	n.free = pools.NewFreeSpace(n.pools, id.Patience, n.again, &n.loops, n.logger)
	n.free.Measure(ctx)
	assembled := make(chan struct{})
	duty := func(ctx context.Context) { // the member may lead before the rest is there
		select {
		case <-assembled:
			n.failover.Run(ctx)
		case <-ctx.Done():
		}
	}
	if n.member, err = openMember(ctx, config, n.free, duty, auditLogins(n.audit.Write), n.observe(cairn.LoopCertificate), n.logger); err != nil {
		return nil, err
	}
	if err := n.assemble(ctx); err != nil {
		return nil, err
	}
	close(assembled)
	return n, nil
}

func openMember(ctx context.Context, config Config, free *pools.FreeSpace, duty func(context.Context), refused func(net.Addr, error), renewed func(error), logger *slog.Logger) (*cluster.Node, error) {
	listener, err := listen("listen", config.Listen)
	if err != nil {
		return nil, err
	}
	return cluster.Open(ctx, cluster.Config{
		DataDir: config.DataDir, Listener: admission.APIPort(listener), Advertise: config.advertised(config.Listen), Seeds: config.Seeds, Hosts: config.Hosts(),
		Gossip: cluster.GossipPort{Bind: config.Gossip, Advertise: config.advertised(config.Gossip)},
		Free:   free.Bytes, Duties: []func(context.Context){duty}, Refused: refused, Renewed: renewed, Logger: admission.Logger(logger, "cluster"),
	})
}

// assemble makes the parts that need the member.
func (n *Node) assemble(ctx context.Context) error {
	id := n.member.Identity()
	self := id.Node
	n.credentials.cluster = id
	guard := &replica.Guard{Node: self, Viewer: n.member, LeaseValid: n.member.LeaseValid}
	files := webdav.New(webdav.Config{
		BaseURL: cmp.Or(n.config.HTTPS.URL, n.config.httpURL(n.port.Addr())), Guard: guard, Logger: admission.Logger(n.logger, "webdav"), Named: gateway.Named(n.member),
	})
	n.exporters, n.gates = map[cairn.Protocol]drivers.Exporter{cairn.ProtocolWebDAV: files}, make(map[cairn.Protocol]*fence.Keeper)
	shared, err := openNFS(n.config, guard, n.logger)
	if err != nil {
		return err
	}
	if shared != nil {
		n.exporters[cairn.ProtocolNFS] = shared
		gate, err := keepNFS(ctx, n.config, shared, guard, n.member, n.logger)
		if err != nil {
			return err
		}
		n.exporters[cairn.ProtocolNFS], n.gates[cairn.ProtocolNFS] = gate, gate
	}
	if n.config.SMB != nil {
		gate, err := openSMB(ctx, n.config, guard, n.member, n.usedBytes, n.logger)
		if err != nil {
			return errIn("smb", err)
		}
		n.exporters[cairn.ProtocolSMB], n.gates[cairn.ProtocolSMB] = gate, gate
	}
	if n.config.ISCSI != nil {
		if err := n.openISCSI(ctx, guard); err != nil {
			return errIn("iscsi", err)
		}
	}
	if n.config.NBD != nil {
		if n.volumes, err = openNBD(n.config, n.member, &n.credentials, guard, admission.Logger(n.logger, "nbd")); err != nil {
			return err
		}
		n.exporters[cairn.ProtocolNBD] = n.volumes
	}
	n.copies = newReplicator(n.member)
	actor := replica.New(replica.Config{
		Node: self, Viewer: n.member, Applier: replica.NewGatherer(n.member), Pools: n.pools.Drivers(),
		Exporters: n.exporters, Puller: n.copies.client, Asker: n.copies.client, Patience: n.member.Identity().Patience, Hint: n.copies.hints.Publish, Logger: n.logger,
		ObserveReplication: func(id cairn.ReplicaID, err error) {
			n.loops.Record(cairn.LoopID{Loop: cairn.LoopReplication, Instance: string(id)}, err)
		},
	})
	n.actor = actor
	traces, err := openTraces(ctx, n)
	if err != nil {
		return errIn("log", err)
	}
	n.runtime = actors.New(actors.Config{Logger: n.logger, PassTimeout: saver.MaxDuration})
	n.runtime.Handle(cairn.KindReplica, traces.Actor(cairn.KindReplica, n.loops.Actor(cairn.LoopReconcile, loops.Within(copyLimit), actor), n.shareOfReplica))
	n.runtime.Handle(cairn.KindPool, n.loops.Actor(cairn.LoopSweep, loops.Within(sweepLimit), &replica.Sweeper{Actor: actor, Wake: n.runtime.Wake}))
	shares := &share.Actor{
		Node: self, Viewer: n.member, Applier: n.member, Now: time.Now, NewID: newID, Patience: id.Patience,
		Workers: make(map[share.Action]share.Worker),
	}
	n.runtime.Handle(share.KindWork, shares.Work())
	n.runtime.Handle(cairn.KindShare, traces.Actor(cairn.KindShare, n.loops.Actor(cairn.LoopSchedule, loops.Within(decisionLimit), shares),
		func(id string) cairn.ShareID { return cairn.ShareID(id) }))
	visitor := &replica.Visitor{Actor: actor, Wake: n.runtime.Wake}
	shares.Workers[share.Import] = shares.Importer(visitor.ReceiveVolume)
	coordinator, party := newBarrier(n.member, visitor)
	n.runtime.Handle(cairn.KindGroup, n.loops.Actor(cairn.LoopSchedule, loops.Within(decisionLimit), &group.Actor{
		Node: self, Viewer: n.member, Applier: n.member, Barrier: coordinator, Now: time.Now, NewID: newID,
		Patience: n.member.Identity().Patience,
	}))
	outside := newBackups(n, visitor, shares)
	n.copies.feed(n.config, n.member, actor, n.runtime.Wake)
	n.traces = traces
	n.waker = &wake.Dispatcher{
		Node: self, Machine: n.member.Machine(),
		Sources:   []wake.Source{replica.Woken, share.Woken, group.Woken},
		Observers: []func(*fsm.View, []fsm.Change){traces.Follow, shares.Interrupt},
		Wake: func(key actors.Key) {
			actor.Interrupt(n.member.View(), cairn.ReplicaID(key.ID))
			n.runtime.Wake(key)
		},
	}
	n.failover = leader.New(failover.Config{
		Viewer: n.member, Applier: n.member, Asker: n.copies.client, Leases: n.member, Placer: &placement.Planner{Free: n.member.PoolFree}, Changes: n.member.Machine(), Logger: n.logger,
		Patience: n.member.Identity().Patience, Free: n.member.PoolFree,
	}, func(job string) func(error) {
		return n.loops.Begin(cairn.LoopID{Loop: cairn.LoopFailover, Instance: job}, decisionLimit)
	})
	n.fencer = &replica.Fencer{Actor: actor, Guard: guard, Wake: n.runtime.Wake, Protocols: slices.Sorted(maps.Keys(n.gates))}
	n.gateway = newGateway(n.config, n.member, auditFiles(n.member, n.audit.Write, files), admission.Logger(n.logger, "gateway"))
	n.meter = newMeter(n.pools, n.member, &n.loops, n.logger)
	if n.webhooks, err = openWebhooks(n); err != nil {
		return err
	}
	registry := newRegistry(n, files)
	explainer, disks := &peer.Actors{Runtime: n.runtime}, &peer.Storage{Pools: n.pools, Viewer: n.member, Meter: n.meter, History: &n.past}
	storage := disks.Routes(n.member, self)
	storage.PoolFree, storage.Backups = n.member.PoolFree, outside
	limits := &admission.FrontEnds{}
	api := server.New(server.Config{
		Self: self, State: n.member, Leadership: n.member, Membership: membership{n.member}, Authority: n.member,
		Explain: explainer.Explain(n.member, self), Replication: &peer.Standbys{Client: n.copies.client, Failover: n.failover},
		Storage: storage,
		Proof: server.Proof{
			PasswordKey: id.Secret, AttachmentKey: id.ClusterKey,
			Login: func(user, serial string) (string, time.Time, error) {
				return n.console.CreateLogin(console.Person{User: user, Serial: serial})
			},
		},
		Limiter: limits, Interceptors: []grpc.UnaryServerInterceptor{retryWhenAnnounced(n.member)},
		Audit: n.audit.Write, Trace: traces.Call, Logger: admission.Logger(n.logger, "api"), Registry: registry,
	})
	if n.console, err = newConsole(n, api); err != nil {
		return err
	}
	jsonAPI, err := newJSONAPI(n, api, limits)
	if err != nil {
		return err
	}
	options := admission.APIOptions(replication.ServerCodec())
	n.grpc = grpc.NewServer(append(options, api.Options(admission.APICredentials(n.member.ServerCredentials()))...)...)
	api.Register(n.grpc)
	n.member.RegisterPeer(n.grpc)
	peerv1.RegisterActorServiceServer(n.grpc, explainer)
	peerv1.RegisterStorageServiceServer(n.grpc, disks)
	peerv1.RegisterReplicationServiceServer(n.grpc, n.copies.server)
	peerv1.RegisterBarrierServiceServer(n.grpc, party)
	peerv1.RegisterBackupServiceServer(n.grpc, outside)
	peerv1.RegisterConsoleServiceServer(n.grpc, &console.Logins{Console: n.console})
	n.http = httpServer(n.member, &n.credentials, n.config.HTTPS.oldest(), pages{n.gateway, auditFiles(n.member, n.audit.Write, newIndex(n.member)), n.metrics(registry), n.console, jsonAPI}, n.logger)
	n.http.RegisterOnShutdown(jsonAPI.Close)
	return nil
}

// Member is the node's part in the cluster.
func (n *Node) Member() *cluster.Node { return n.member }

// Serve serves until the context ends, which is a request to stop, or until the node cannot go on.
func (n *Node) Serve(ctx context.Context) error {
	serving, cancel := context.WithCancel(n.handOver(ctx))
	defer cancel()
	group, serving := errgroup.WithContext(serving)
	context.AfterFunc(serving, n.copies.server.Close) // or a graceful stop would wait for the streams
	context.AfterFunc(serving, n.console.Close)       // likewise
	group.Go(func() error { n.copies.watcher.Run(serving); return nil })
	group.Go(func() error { return serveGRPC(serving, n.grpc, n.member.APIListener()) })
	group.Go(func() error { return serveHTTP(serving, n.http, admission.HTTPPort(n.port)) })
	group.Go(func() error {
		replica.CatchUp(serving, n.member, announceInterval)
		n.waker.Run(serving)
		return nil
	})
	group.Go(func() error { n.gateway.Run(serving); return nil })
	group.Go(func() error { n.gauges.run(serving); return nil })
	group.Go(func() error { n.remember(serving); return nil })
	group.Go(func() error { n.watchLoops(serving); return nil })
	group.Go(func() error { n.fence(serving); return nil })
	for _, gate := range n.gates {
		group.Go(func() error { gate.Run(serving); return nil })
		group.Go(func() error { n.announceFit(serving, gate); return nil })
	}
	for _, hook := range n.webhooks {
		group.Go(func() error { n.post(serving, hook); return nil })
	}
	if n.volumes != nil {
		group.Go(func() error { return n.volumes.Serve(serving, n.volumes.port) })
	}
	group.Go(func() error { return n.announceAll(serving) })
	group.Go(func() error { n.awaitPools(serving); return nil })
	group.Go(func() error {
		select {
		case <-serving.Done():
			return nil
		case err := <-n.member.Stopped():
			return err
		}
	})
	err := group.Wait()
	grace, stop := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer stop()
	defer n.audit.Close()
	return errors.Join(err, n.runtime.Close(grace), n.traces.Close(grace), n.copies.connections.Close(), closeExporters(n.exporters), n.member.Close(), n.pools.Close())
}

// handOver returns a context that ends after ctx: as soon as this node has given the leadership away. Meanwhile it still
// answers, so clients see a short pause instead of an election. Where nobody can take over, the election comes anyway.
func (n *Node) handOver(ctx context.Context) context.Context {
	stopping, stop := context.WithCancel(context.WithoutCancel(ctx))
	context.AfterFunc(ctx, func() {
		defer stop()
		if !n.member.IsLeader() {
			return
		}
		grace, cancel := context.WithTimeout(stopping, handOverTimeout)
		defer cancel()
		if err := n.member.TransferLeadership(grace, ""); err != nil {
			n.logger.Info("leadership was not transferred; the other nodes will elect a leader", "reason", err)
		}
	})
	return stopping
}

// abandon releases what Open had got hold of when it failed.
func (n *Node) abandon() error {
	n.audit.Close()
	var err error
	if n.console != nil {
		n.console.Close()
	}
	if n.member != nil {
		err = n.member.Close()
	}
	if n.port != nil {
		err = errors.Join(err, n.port.Close())
	}
	return errors.Join(err, closeExporters(n.exporters), n.pools.Close())
}

// serveGRPC serves until the context ends, then lets calls in progress finish for a while.
func serveGRPC(ctx context.Context, server *grpc.Server, listener net.Listener) error {
	stopped := make(chan struct{})
	defer func() { <-stopped }()
	ended := context.AfterFunc(ctx, func() {
		defer close(stopped)
		timer := time.AfterFunc(closeTimeout, server.Stop)
		defer timer.Stop()
		server.GracefulStop()
	})
	err := server.Serve(listener)
	if ended() {
		close(stopped)
	}
	if ctx.Err() != nil {
		return nil
	}
	return fmt.Errorf("cluster port: %w", err)
}

// newID mints an identifier for what an actor makes.
func newID() string { return uuid.Must(uuid.NewV7()).String() }
