package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/actors/leader"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/actors/shareserver"
	"github.com/cairn-storage/cairn/actors/wake"
	"github.com/cairn-storage/cairn/audit"
	"github.com/cairn-storage/cairn/backup"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/admission"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/alerts"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/cleanstop"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/connections"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/nodepools"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/restart"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/settings"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/unlock"
	"github.com/cairn-storage/cairn/console"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/drivers/webdav"
	"github.com/cairn-storage/cairn/gateway"
	"github.com/cairn-storage/cairn/internal/assembly"
	"github.com/cairn-storage/cairn/internal/fileserver/nodedomain"
	"github.com/cairn-storage/cairn/internal/fileserver/sandbox"
	"github.com/cairn-storage/cairn/internal/fileserver/volumefs"
	"github.com/cairn-storage/cairn/internal/loops"
	"github.com/cairn-storage/cairn/internal/rawnet"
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
	config         Config
	logger         *slog.Logger
	core           *assembly.Node // member, guard, runtime, actor, waker, failover and free are its parts
	member         *cluster.Node
	pools          nodepools.Manager
	guard          drivers.Guard
	runtime        *actors.Runtime
	actor          *replica.Actor
	waker          *wake.Dispatcher
	traces         *tracing.Tracer
	loops          loops.Tracker
	ganeshaVersion atomic.Pointer[string] // nil until omitsNFS42 has read it
	shareServers   *shareserver.Actor
	sandboxes      *sandbox.Host                  // runs share servers
	domain         *nodedomain.Membership         // of the node's own Samba; nil without [smb.domain]
	samba          atomic.Pointer[samba.Exporter] // the node's own; nil until SMB is enabled
	mounter        *volumefs.Mounter
	connections    *connections.Tracker
	neighbors      rawnet.Neighbors
	gauges
	gateway      *gateway.Gateway
	console      *console.Console
	backups      *backup.Service
	openStack    *openstack.Handler // nil if it is disabled
	webhooks     []*webhook.Sender
	alerts       *alerts.Service
	failover     *leader.Leader
	lock         *unlock.Service
	restarts     *restart.Service
	grpc         *grpc.Server
	http         *http.Server
	httpListener net.Listener // listener of the HTTP server
	reloadState
	settingsState

	endEventStreams func()
}

// settingsState holds what follows the cluster's settings.
type settingsState struct {
	settings     *settings.Store
	repositories *settings.Repositories
	protocols    atomic.Pointer[protocolSet]
}

// reloadState holds the settings that can change while the server runs.
type reloadState struct {
	live        atomic.Pointer[Config]
	credentials certSelector   // server certificates of the HTTP port
	level       *slog.LevelVar // log level; nil if it cannot be changed
	audit       *audit.Log
}

// Open creates a server and binds its API and HTTP ports. Nothing is served until Serve is called.
func Open(ctx context.Context, config Config, drivers map[string]OpenPool, logger *slog.Logger) (_ *Node, err error) {
	if config, err = config.Unlock(ctx, nil); err != nil {
		return nil, err
	}
	id, err := config.OpenIdentity()
	if err != nil {
		return nil, err
	}
	if config.Name != "" && config.Name != id.Name {
		return nil, fmt.Errorf("data directory %s: belongs to node %s, but the configuration is for %s: %w", config.DataDir, id.Name, config.Name, cairn.ErrPrecondition)
	}
	n := &Node{config: config, logger: logger.With("node", id.Name)}
	n.audit = audit.Open(config.Log.Audit, n.logger)
	n.live.Store(&config)
	n.protocols.Store(&protocolSet{config: config})
	if id.IsWitness {
		if err := n.openWitness(ctx, id.Patience); err != nil {
			n.audit.Close()
			return nil, err
		}
		return n, nil
	}
	n.openSettings(id)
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
	if err := n.openPools(ctx, id.Node, id.Name, drivers); err != nil {
		return nil, err
	}
	if n.httpListener, err = config.listen("http", config.HTTP); err != nil {
		return nil, err
	}
	if err := n.openClusterMember(ctx, id.Patience); err != nil {
		return nil, err
	}
	if err := n.createComponents(ctx); err != nil {
		return nil, err
	}
	return n, nil
}

func (n *Node) openClusterMember(ctx context.Context, patience int) error {
	config := n.config
	listener, err := config.listen("listen", config.Listen)
	if err != nil {
		return err
	}
	n.core, err = assembly.Open(ctx, assembly.Config{Pools: n.pools.Current, Loops: &n.loops, Logger: n.logger, Patience: patience, Cluster: cluster.Config{
		DataDir: config.DataDir, Key: config.key, Listener: admission.LimitAPIListener(listener), Advertise: config.advertisedAddress(config.Listen), Seeds: config.Seeds, Hosts: config.Hosts(),
		Gossip: cluster.GossipPort{Bind: config.gossipBindAddress(), Advertise: config.advertisedAddress(config.Gossip)}, LimitListener: admission.LimitAPIListener,
		Duties: []func(context.Context){n.saveStateOnSchedule}, Refused: newRejectedCertAuditor(n.audit.Write), Logger: admission.NewRateLimitedLogger(n.logger, "cluster"),
	}})
	if err != nil {
		return err
	}
	n.member, n.free = n.core.Member, n.core.Free
	n.recordRun()
	n.openLockService()
	n.restarts = restart.NewService(config.DataDir, n.member)
	return nil
}

// createComponents creates the exporters and other components that need the node's Raft member,
// n.member.
func (n *Node) createComponents(ctx context.Context) error {
	id := n.member.Identity()
	self := id.Node
	n.credentials.cluster, n.pools.Cluster = id, n.member
	guard := n.core.Guard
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
	boot, err := readBootID()
	if err != nil {
		return err
	}
	if n.traces, err = openTracer(ctx, n); err != nil {
		return prefixError("log", err)
	}
	n.meter = newUsageMeter(n.member, &n.loops, n.logger)
	n.meter.Used = n.mounter.Used
	n.io = n.newIOMeter(files, n.logger)
	disks := &peer.Storage{Manager: &n.pools, Viewer: n.member, Meter: n.meter, History: &n.history, Self: self, IO: n.io, OpenFiles: n.openFiles}
	storage := disks.ClusterWideStorage(n.member, self)
	rate, _ := n.config.Replication.rateLimit() // Validated when the configuration was read.
	n.core.Assemble(assembly.Parts{
		Exporters: exporters, Mounter: n.mounter, ShareServers: servers, Checks: n.newChecks(), Publish: n.publishNodeAndPools,
		Boot: boot, Now: time.Now, NewID: newID, Tracer: n.traces, DrillClients: newDrillClients(n.config, n.member),
		Rate: rate, Compression: replication.Compression(n.config.Replication.Compression), Scrub: n.newScrub(), Used: usageReader{storage}.readReplicas,
	})
	n.runtime, n.actor, n.waker, n.failover = n.core.Runtime, n.core.Replicas, n.core.Waker, n.core.Leader
	backups := newBackupService(n, n.core.Locker, n.core.Shares)
	n.backups = backups
	n.gateway = newGateway(n.config, n.member, auditWebDAV(n.member, n.audit.Write, files), admission.NewRateLimitedLogger(n.logger, "gateway"))
	if n.webhooks, err = openWebhooks(n); err != nil {
		return err
	}
	registry := newRegistry(n, files)
	storage.PoolFree, storage.Backups = n.member.PoolFree, backups
	snapshotFiles := peer.NewFiles(nil, n.member, n.member, self)
	snapshotFiles.FindPool = n.pools.Find
	storage.Files, snapshotFiles.UseFiles = snapshotFiles, n.actor.UseFiles
	storage.Copier, snapshotFiles.Shares = snapshotFiles, servedShares{n}
	limits, config := &admission.FrontEnds{}, n.core.APIConfig()
	config.Storage, config.Neutron, config.Settings, config.ListClients = storage, neutron, settingsAPI{n}, n.listClients
	config.Proof.Login = func(user, serial string) (string, time.Time, error) {
		return n.console.CreateLogin(console.Person{User: user, Serial: serial})
	}
	config.Limiter, config.Interceptors = limits, []grpc.UnaryServerInterceptor{retryAfterPoolsPublished(n.member)}
	config.TestAlert, config.LastKnown, config.CheckUnlock = n.testAlert, n.lastKnownState, n.checkUnlock
	config.ControlRestart = n.controlRestart
	config.Audit, config.Trace, config.Logger, config.Registry = n.audit.Write, n.traces.Call, admission.NewRateLimitedLogger(n.logger, "api"), registry
	api := server.New(config)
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
	n.core.Register(n.grpc)
	peerv1.RegisterStorageServiceServer(n.grpc, disks)
	peerv1.RegisterFileServiceServer(n.grpc, snapshotFiles)
	peerv1.RegisterBackupServiceServer(n.grpc, backups)
	peerv1.RegisterConfigServiceServer(n.grpc, configService{node: n})
	peerv1.RegisterLockServiceServer(n.grpc, n.lock)
	peerv1.RegisterRestartServiceServer(n.grpc, n.restarts)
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
	if n.member.Identity().IsWitness {
		return n.serveWitness(ctx)
	}
	serving, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	group, serving := errgroup.WithContext(serving)
	group.Go(func() error { defer cancel(); n.handOverAtStop(ctx, serving); return nil })
	// A graceful stop must not wait for streams, because the failover of the remaining shares waits for it.
	context.AfterFunc(serving, n.console.Close)
	context.AfterFunc(serving, n.endEventStreams)
	go n.core.AcceptMirrors(serving)
	group.Go(func() error { return serveGRPC(serving, n.grpc, n.member.APIListener()) })
	group.Go(func() error { return serveHTTP(serving, n.http, admission.LimitHTTPListener(n.httpListener)) })
	for _, server := range n.served().servers {
		n.runProtocol(serving, group, server)
	}
	group.Go(func() error {
		return n.core.Run(serving, func() {
			_ = n.pools.AwaitComplete(serving) // An actor without its pool would report a fault.
			for _, server := range n.served().servers {
				n.startFileServerWithExports(serving, group, server)
			}
			if serving.Err() == nil { // Otherwise the state may be older than the saved settings.
				group.Go(func() error { n.followSettings(serving, group); return nil })
			}
		})
	})
	group.Go(func() error { n.gateway.Run(serving); return nil })
	group.Go(func() error { n.connections.Run(serving); return nil })
	group.Go(func() error { n.lock.Run(serving); return nil })
	group.Go(func() error { n.alerts.Run(serving); return nil })
	group.Go(func() error { n.recordUsageHistory(serving); return nil })
	group.Go(func() error { n.newAddressChecker().Run(serving); return nil })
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
	group.Go(func() error { n.pools.Run(serving); return nil })
	group.Go(func() error { n.republishMissingMounts(serving); return nil })
	err := group.Wait()
	defer n.audit.Close()
	grace, stop := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer stop()
	err = errors.Join(err, n.runtime.Close(grace), n.closeFileServers())
	// Unmounting may have used up the time in which the volumes are flushed.
	grace, stop = context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer stop()
	return errors.Join(err, n.core.CloseReplicas(grace), n.traces.Close(grace), n.closeOtherServers(), n.member.Close(), n.pools.Current().Close())
}

// handOverAtStop hands the node's roles over when stop ends, unless serving has ended first.
func (n *Node) handOverAtStop(stop, serving context.Context) {
	select {
	case <-stop.Done():
		cleanstop.Run(serving, n.member, n.logger)
	case <-serving.Done():
	}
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
	return errors.Join(err, n.closeFileServers(), n.closeOtherServers(), n.pools.Current().Close())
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
