package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/singleflight"
	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/actors/group"
	"github.com/cairn-storage/cairn/actors/leader"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/actors/saver"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/actors/shareserver"
	"github.com/cairn-storage/cairn/actors/wake"
	"github.com/cairn-storage/cairn/audit"
	"github.com/cairn-storage/cairn/backup"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/cluster/pools"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/admission"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/alerts"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/cleanstop"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/connections"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/loops"
	"github.com/cairn-storage/cairn/console"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/webdav"
	"github.com/cairn-storage/cairn/failover"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/gateway"
	"github.com/cairn-storage/cairn/internal/fileserver/nodedomain"
	"github.com/cairn-storage/cairn/internal/fileserver/sandbox"
	"github.com/cairn-storage/cairn/internal/fileserver/volumefs"
	"github.com/cairn-storage/cairn/replication"
	"github.com/cairn-storage/cairn/rpc/openstack"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	"github.com/cairn-storage/cairn/rpc/peer"
	"github.com/cairn-storage/cairn/rpc/server"
	"github.com/cairn-storage/cairn/tracing"
	"github.com/cairn-storage/cairn/webhook"
)

// At shutdown, calls and reconcile runs in progress get closeTimeout to finish.
const closeTimeout = 5 * time.Second

// Node is a running server. Open and Serve start its components. Serve stops them in this order:
// the listeners, the actors, then the cluster member.
type Node struct {
	config       Config
	logger       *slog.Logger
	member       *cluster.Node
	pools        livePools
	guard        drivers.Guard
	runtime      *actors.Runtime
	actor        *replica.Actor
	waker        *wake.Dispatcher
	traces       *tracing.Tracer
	loops        loops.Tracker
	shareServers *shareserver.Actor
	sandboxes    *sandbox.Host          // runs share servers; nil if they are disabled
	domain       *nodedomain.Membership // of the node's own Samba; nil without [smb.domain]
	mounter      *volumefs.Mounter
	connections  *connections.Tracker
	gauges
	replicator   *replicator
	gateway      *gateway.Gateway
	console      *console.Console
	backups      *backup.Service
	openStack    *openstack.Handler // nil if it is disabled
	webhooks     []*webhook.Sender
	alerts       *alerts.Service
	failover     *leader.Leader
	grpc         *grpc.Server
	http         *http.Server
	httpListener net.Listener  // listener of the HTTP server
	poolChanged  chan struct{} // signals that a pool has failed or returned
	reloadState
	settingsState

	endEventStreams func()
}

// settingsState holds what follows the cluster's settings.
type settingsState struct {
	settings   *settingStore
	protocols  atomic.Pointer[protocolSet]
	switching  sync.Mutex // held while a protocol is started or stopped
	publishing sync.Mutex // keeps older records of the pools from overtaking newer ones
	pathChecks singleflight.Group
}

// reloadState holds the settings that can change while the server runs.
type reloadState struct {
	live        atomic.Pointer[Config]
	credentials certSelector   // server certificates of the HTTP port
	level       *slog.LevelVar // log level; nil if it cannot be changed
	reannounce  chan struct{}  // signals that the node must publish its addresses and pools again
	audit       *audit.Log
}

// Open creates a server and binds its API and HTTP ports. Nothing is served until Serve is called.
func Open(ctx context.Context, config Config, drivers map[string]OpenPool, logger *slog.Logger) (_ *Node, err error) {
	id, err := cluster.LoadIdentity(config.DataDir)
	if err != nil {
		return nil, err
	}
	if config.Name != "" && config.Name != id.Name {
		return nil, fmt.Errorf("data directory %s: belongs to node %s, but the configuration is for %s: %w", config.DataDir, id.Name, config.Name, cairn.ErrPrecondition)
	}
	n := &Node{config: config, logger: logger.With("node", id.Name), poolChanged: make(chan struct{}, 1)}
	n.audit = audit.Open(config.Log.Audit, n.logger)
	n.reannounce = make(chan struct{}, 1)
	n.live.Store(&config)
	n.protocols.Store(&protocolSet{config: config})
	if n.settings, err = loadSettings(config.DataDir); err != nil {
		n.logger.Error("the copy of the cluster's settings cannot be read; the node applies them when it has reached the cluster", "error", err)
	}
	customCert, err := config.HTTPS.Load()
	if err != nil {
		return nil, err
	}
	n.credentials.custom.Store(customCert)
	defer func() {
		if err != nil {
			err = errors.Join(err, n.closeAfterFailedOpen())
		}
	}()
	if err := n.openPools(ctx, id.Node, drivers); err != nil {
		return nil, err
	}
	if n.httpListener, err = listen("http", config.HTTP); err != nil {
		return nil, err
	}
	n.free = pools.NewFreeSpace(n.pools.current(), id.Patience, n.reannounce, &n.loops, n.logger)
	n.free.Measure(ctx)
	assembled := make(chan struct{})
	// Wait for Open to create n.failover: Raft may elect this node before then.
	leaderTask := func(ctx context.Context) {
		select {
		case <-assembled:
			var saving sync.WaitGroup
			defer saving.Wait()
			saving.Go(func() { n.saveStateOnSchedule(ctx) })
			n.failover.Run(ctx)
		case <-ctx.Done():
		}
	}
	if n.member, err = openClusterMember(ctx, config, &n.pools, n.free, leaderTask, newRejectedCertAuditor(n.audit.Write), n.newLoopResultRecorder(cairn.LoopCertificate), n.logger); err != nil {
		return nil, err
	}
	if err := n.createComponents(ctx); err != nil {
		return nil, err
	}
	close(assembled)
	return n, nil
}

func openClusterMember(ctx context.Context, config Config, set *livePools, free *pools.FreeSpace, leaderTask func(context.Context), onRejected func(net.Addr, error), onRenewed func(error), logger *slog.Logger) (*cluster.Node, error) {
	listener, err := listen("listen", config.Listen)
	if err != nil {
		return nil, err
	}
	return cluster.Open(ctx, cluster.Config{
		DataDir: config.DataDir, Listener: admission.LimitAPIListener(listener), Advertise: config.advertisedAddress(config.Listen), Seeds: config.Seeds, Hosts: config.Hosts(),
		Gossip: cluster.GossipPort{Bind: config.Gossip, Advertise: config.advertisedAddress(config.Gossip)},
		Free:   free.Bytes, Latency: set.latency, Duties: []func(context.Context){leaderTask}, Refused: onRejected, Renewed: onRenewed, Logger: admission.NewRateLimitedLogger(logger, "cluster"),
	})
}

// createComponents creates the exporters and other components that need the node's Raft member,
// n.member.
func (n *Node) createComponents(ctx context.Context) error {
	id := n.member.Identity()
	self := id.Node
	n.credentials.cluster = id
	guard := &replica.Guard{Node: self, Viewer: n.member, LeaseValid: n.member.LeaseValid}
	files := webdav.New(webdav.Config{
		BaseURL: cmp.Or(n.config.HTTPS.URL, n.config.httpURL(n.httpListener.Addr())), Guard: guard, Logger: admission.NewRateLimitedLogger(n.logger, "webdav"), Named: gateway.ShareResolver(n.member),
	})
	n.guard = guard
	n.setServer(cairn.ProtocolWebDAV, &protocolServer{protocol: cairn.ProtocolWebDAV, exporter: files}, n.config)
	if err := n.openMounter(guard); err != nil {
		return err
	}
	if err := n.openProtocols(ctx); err != nil {
		return err
	}
	neutron, err := newNeutron(n)
	if err != nil {
		return prefixError("openstack", err)
	}
	servers, exporters, err := n.openShareServers(guard, neutron)
	if err != nil {
		return prefixError("share_servers", err)
	}
	n.replicator = newReplicator(n.member)
	boot, err := readBootID()
	if err != nil {
		return err
	}
	actor := replica.New(replica.Config{
		Boot: boot, StateDir: n.config.DataDir, DialMirror: n.member.DialMirror, MeasurePool: n.replicator.client.MeasurePool, Wake: func(key actors.Key) { n.runtime.Wake(key) },
		PaceScrub: n.config.Scrub.newPacer(), PaceCopies: func(ctx context.Context, bytes int) error { return n.replicator.server.Pace(ctx, bytes) },
		Node: self, Viewer: n.member, Applier: replica.NewReportBatcher(n.member), Pools: n.pools.current().Drivers(),
		Exporters: exporters, Mounter: n.mounter, Puller: n.replicator.client, Asker: n.replicator.client, Patience: n.member.Identity().Patience, Hint: n.replicator.hints.Publish, Logger: n.logger,
		CanRaiseScrubRate: n.config.Scrub.Rate == "",
		ObserveReplication: func(id cairn.ReplicaID, err error) {
			n.loops.RecordResult(cairn.LoopID{Loop: cairn.LoopReplication, Instance: string(id)}, err)
		},
	})
	n.actor = actor
	traces, err := openTracer(ctx, n)
	if err != nil {
		return prefixError("log", err)
	}
	n.runtime = actors.New(actors.Config{Logger: n.logger, PassTimeout: saver.MaxDuration})
	n.runtime.Handle(cairn.KindReplica, traces.Actor(cairn.KindReplica, n.loops.WrapActor(cairn.LoopReconcile, loops.FixedTimeLimit(copyLimit), actor), n.shareOfReplica))
	n.runtime.Handle(cairn.KindPool, n.loops.WrapActor(cairn.LoopSweep, loops.FixedTimeLimit(sweepLimit), &replica.Sweeper{Actor: actor, Wake: n.runtime.Wake}))
	n.runtime.Handle(cairn.KindShareServer, servers)
	actorService := &peer.Actors{Runtime: n.runtime, Replicas: actor}
	shares := &share.Actor{
		Node: self, Viewer: n.member, Applier: n.member, Now: time.Now, NewID: newID, Patience: id.Patience,
		Workers: make(map[share.Action]share.Worker), ConfirmSurvivors: actorService.ConfirmFunc(n.member, self),
	}
	n.runtime.Handle(share.KindWork, shares.LongStepActor())
	n.runtime.Handle(cairn.KindShare, traces.Actor(cairn.KindShare, n.loops.WrapActor(cairn.LoopSchedule, loops.FixedTimeLimit(decisionLimit), shares),
		func(id string) cairn.ShareID { return cairn.ShareID(id) }))
	visitor := &replica.Locker{Actor: actor, Wake: n.runtime.Wake}
	shares.Workers[share.Import] = shares.Importer(visitor.ReceiveVolume)
	coordinator, barrierServer := newSnapshotBarrier(n.member, visitor)
	n.runtime.Handle(cairn.KindGroup, n.loops.WrapActor(cairn.LoopSchedule, loops.FixedTimeLimit(decisionLimit), &group.Actor{
		Node: self, Viewer: n.member, Applier: n.member, Barrier: coordinator, Now: time.Now, NewID: newID,
		Patience: n.member.Identity().Patience,
	}))
	backups := newBackupService(n, visitor, shares)
	n.backups = backups
	n.replicator.initServerAndWatcher(n.config, n.member, actor, n.runtime.Wake)
	n.traces = traces
	n.waker = &wake.Dispatcher{
		Node: self, Machine: n.member.Machine(),
		Sources:   []wake.Source{replica.KeysToWake, share.KeysToWake, group.KeysToWake, servers.KeysToWake},
		Observers: []func(*fsm.View, []fsm.Change){traces.Follow, shares.Interrupt, servers.Interrupt},
		Wake: func(key actors.Key) {
			actor.Interrupt(n.member.View(), cairn.ReplicaID(key.ID))
			n.runtime.Wake(key)
		},
	}
	n.gateway = newGateway(n.config, n.member, auditWebDAV(n.member, n.audit.Write, files), admission.NewRateLimitedLogger(n.logger, "gateway"))
	n.meter = newUsageMeter(n.member, &n.loops, n.logger)
	n.meter.Used = n.mounter.Used
	n.io = n.newIOMeter(files, n.logger)
	if n.webhooks, err = openWebhooks(n); err != nil {
		return err
	}
	registry := newRegistry(n, files)
	disks := &peer.Storage{Manager: poolManager{n}, Viewer: n.member, Meter: n.meter, History: &n.history, Self: self, IO: n.io}
	storage := disks.ClusterWideStorage(n.member, self)
	n.failover = leader.New(failover.Config{
		Viewer: n.member, Applier: n.member, Asker: n.replicator.client, Leases: n.member, Placer: &placement.Planner{Free: n.member.PoolFree}, Changes: n.member.Machine(), Logger: n.logger,
		Patience: n.member.Identity().Patience, Free: n.member.PoolFree, Latency: n.member.PoolLatency, Used: usageReader{storage}.readReplicas,
	}, func(job string) func(error) {
		return n.loops.BeginRun(cairn.LoopID{Loop: cairn.LoopFailover, Instance: job}, decisionLimit)
	})
	storage.PoolFree, storage.Backups = n.member.PoolFree, backups
	snapshotFiles := peer.NewFiles(nil, n.member, n.member, self)
	snapshotFiles.FindPool = n.pools.find
	storage.Files, snapshotFiles.UseFiles = snapshotFiles, actor.UseFiles
	limits := &admission.FrontEnds{}
	api := server.New(server.Config{
		Self: self, State: n.member, Leadership: n.member, Membership: membership{n.member}, Authority: n.member,
		Explain: actorService.StatusFunc(n.member, self), Replication: &peer.Standbys{Client: n.replicator.client, Failover: n.failover},
		MirrorStates: n.replicator.client.MirrorStates, ConfirmSurvivors: shares.ConfirmSurvivors,
		Storage: storage, Neutron: neutron, Settings: settingsAPI{n}, ListClients: n.listClients,
		Proof: server.Proof{
			PasswordKey: id.Secret, AttachmentKey: id.ClusterKey,
			Login: func(user, serial string) (string, time.Time, error) {
				return n.console.CreateLogin(console.Person{User: user, Serial: serial})
			},
		},
		Limiter: limits, Interceptors: []grpc.UnaryServerInterceptor{retryAfterPoolsPublished(n.member)},
		TestAlert: n.testAlert, LastKnown: n.lastKnownState,
		Audit: n.audit.Write, Trace: traces.Call, Logger: admission.NewRateLimitedLogger(n.logger, "api"), Registry: registry,
	})
	if n.alerts, err = n.newAlertService(api); err != nil {
		return err
	}
	if n.console, err = newConsole(n, api); err != nil {
		return err
	}
	jsonAPI, err := newJSONAPI(n, api, limits)
	if err != nil {
		return err
	}
	if n.openStack, err = newOpenStack(n, api); err != nil {
		return prefixError("openstack", err)
	}
	options := admission.APIServerOptions(replication.ServerCodec())
	n.grpc = grpc.NewServer(append(options, api.Options(admission.WrapAPICredentials(n.member.ServerCredentials()))...)...)
	api.Register(n.grpc)
	n.endEventStreams = api.EndEventStreams
	n.member.RegisterPeer(n.grpc)
	peerv1.RegisterActorServiceServer(n.grpc, actorService)
	peerv1.RegisterStorageServiceServer(n.grpc, disks)
	peerv1.RegisterFileServiceServer(n.grpc, snapshotFiles)
	peerv1.RegisterReplicationServiceServer(n.grpc, n.replicator.server)
	peerv1.RegisterBarrierServiceServer(n.grpc, barrierServer)
	peerv1.RegisterBackupServiceServer(n.grpc, backups)
	peerv1.RegisterConfigServiceServer(n.grpc, configService{node: n})
	peerv1.RegisterPortServiceServer(n.grpc, n.newPortChecker())
	n.connections = n.newConnectionTracker()
	peerv1.RegisterConnectionServiceServer(n.grpc, connectionService{node: n})
	peerv1.RegisterConsoleServiceServer(n.grpc, &console.Logins{Console: n.console})
	n.http = newHTTPServer(n.member, &n.credentials, n.config.HTTPS.minTLSVersion(), httpHandlers{n.gateway, auditWebDAV(n.member, n.audit.Write, newShareIndexHandler(n.member)), n.metricsHandler(registry), n.console, jsonAPI, n.openStack}, n.logger)
	n.http.RegisterOnShutdown(jsonAPI.Close)
	return nil
}

// Member returns the component that runs this node's Raft and gossip membership.
func (n *Node) Member() *cluster.Node { return n.member }

// Serve runs the server until a fatal error occurs, or until ctx is cancelled and the node has handed
// its roles over.
func (n *Node) Serve(ctx context.Context) error {
	serving, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	group, serving := errgroup.WithContext(serving)
	group.Go(func() error {
		defer cancel()
		select {
		case <-ctx.Done():
			cleanstop.Run(serving, n.member, n.logger)
		case <-serving.Done():
		}
		return nil
	})
	// A graceful stop must not wait for streams, because the failover of the remaining shares waits for it.
	context.AfterFunc(serving, n.replicator.server.Close)
	context.AfterFunc(serving, n.console.Close)
	context.AfterFunc(serving, n.endEventStreams)
	go n.acceptMirrorStreams(serving)
	group.Go(func() error { n.replicator.watcher.Run(serving); return nil })
	group.Go(func() error { return serveGRPC(serving, n.grpc, n.member.APIListener()) })
	group.Go(func() error { return serveHTTP(serving, n.http, admission.LimitHTTPListener(n.httpListener)) })
	for _, server := range n.served().servers {
		n.runProtocol(serving, group, server)
	}
	group.Go(func() error {
		replica.WaitForLogCatchUp(serving, n.member, announceInterval)
		for _, server := range n.served().servers {
			n.startFileServerWithExports(serving, group, server)
		}
		if serving.Err() == nil { // Otherwise the state may be older than the saved settings.
			group.Go(func() error { n.followSettings(serving, group); return nil })
		}
		n.waker.Run(serving)
		return nil
	})
	group.Go(func() error { n.gateway.Run(serving); return nil })
	group.Go(func() error { n.connections.Run(serving); return nil })
	group.Go(func() error { n.alerts.Run(serving); return nil })
	group.Go(func() error { n.free.Run(serving); return nil })
	group.Go(func() error { n.recordUsageHistory(serving); return nil })
	group.Go(func() error { n.reportFailingBackgroundLoops(serving); return nil })
	group.Go(func() error { n.runScrubs(serving); return nil })
	group.Go(func() error { n.runClaimedTasks(serving); return nil })
	group.Go(func() error { n.backups.Store.Maintain(serving); return nil })
	group.Go(func() error { n.runOpenStack(serving); return nil })
	for _, hook := range n.webhooks {
		group.Go(func() error { n.runWebhook(serving, hook); return nil })
	}
	if n.domain != nil {
		group.Go(func() error { n.domain.Run(serving); return nil })
		group.Go(func() error { n.wakeReplicasOnDomainChange(serving); return nil })
	}
	group.Go(func() error { return n.publishNodeOnEveryChange(serving) })
	group.Go(func() error { n.runPools(serving); return nil })
	group.Go(func() error {
		select {
		case <-serving.Done():
			return nil
		case err := <-n.member.Stopped():
			return err
		}
	})
	err := group.Wait()
	defer n.audit.Close()
	grace, stop := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer stop()
	err = errors.Join(err, n.runtime.Close(grace), n.closeFileServers())
	// Unmounting may have used up the time in which the volumes are flushed.
	grace, stop = context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer stop()
	return errors.Join(err, n.actor.Close(grace), n.traces.Close(grace), n.replicator.connections.Close(),
		n.closeOtherServers(), n.member.Close(), n.pools.current().Close())
}

// closeAfterFailedOpen releases the resources that Open acquired before it failed.
func (n *Node) closeAfterFailedOpen() error {
	n.audit.Close()
	var err error
	if n.console != nil {
		n.console.Close()
	}
	if n.member != nil {
		err = n.member.Close()
	}
	if n.httpListener != nil {
		err = errors.Join(err, n.httpListener.Close())
	}
	return errors.Join(err, n.closeFileServers(), n.closeOtherServers(), n.pools.current().Close())
}

// serveGRPC serves until ctx is cancelled, then gives calls in progress closeTimeout to finish.
func serveGRPC(ctx context.Context, server *grpc.Server, listener net.Listener) error {
	stopped := make(chan struct{})
	defer func() { <-stopped }()
	cancelShutdown := context.AfterFunc(ctx, func() {
		defer close(stopped)
		timer := time.AfterFunc(closeTimeout, server.Stop)
		defer timer.Stop()
		server.GracefulStop()
	})
	err := server.Serve(listener)
	if cancelShutdown() {
		close(stopped)
	}
	if ctx.Err() != nil {
		return nil
	}
	return fmt.Errorf("cluster port: %w", err)
}

// newID returns a unique ID for an object that an actor creates.
func newID() string { return uuid.Must(uuid.NewV7()).String() }
