package virtual

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/actors/group"
	"github.com/cairn-storage/cairn/actors/leader"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/actors/saver"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/actors/wake"
	"github.com/cairn-storage/cairn/barrier"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/cluster/pools"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/nbd"
	"github.com/cairn-storage/cairn/failover"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/internal/claims"
	"github.com/cairn-storage/cairn/replication"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// scale is the factor by which all timings of the product are multiplied.
const scale = 100

func scaledClusterTiming() cluster.Timing {
	t := cluster.DefaultTiming()
	for _, d := range []*time.Duration{
		&t.Raft.Heartbeat, &t.Raft.DiskLimit, &t.Raft.RPC, &t.Lease.TTL, &t.Lease.Margin, &t.Heartbeat, &t.Election, &t.Stable, &t.Pilot, &t.Checkpoint,
		&t.Raft.Read, &t.Raft.Stop, &t.Dial, &t.Handshake, &t.Call, &t.Probe,
	} {
		*d *= scale
	}
	// Lengthen Raft's commit timeout beyond the common scale factor, because it dominates the CPU
	// cost of an idle cluster.
	t.Raft.Commit = t.Raft.Heartbeat / 3
	t.Raft.SnapshotEvery, t.Raft.SnapshotCheck, t.Raft.TrailingLogs = 150, 5*time.Minute, 20
	return t
}

func scaledFailoverTiming() failover.Timing {
	t := failover.DefaultTiming()
	for _, d := range []*time.Duration{&t.Interval, &t.Ask, &t.Call, &t.Promotion, &t.Rest} {
		*d *= scale
	}
	return t
}

// machine is a simulated host. Its disks outlive its processes.
type machine struct {
	world       *world
	number      int
	name        string
	zone        string
	dir         string
	address     string
	store       *poolStore
	boots       int          // number of reboots
	skew        atomic.Int64 // offset of the wall clock, in nanoseconds
	logDiskHung atomic.Pointer[chan struct{}]
	logDiskFull atomic.Bool // whether the Raft log's disk is full
	image       *image      // backup of the machine; nil if none
	log         logTail     // recent log output of its processes
	// isPoolMissing makes the next process start without the pool's disk.
	isPoolMissing bool
	// process is nil while the machine is down. Only the test goroutine replaces it, holding
	// users.mu once users are running.
	process *process
}

// process is one run of a server. It has the components that cmd/cairn/node assembles, except
// the file servers.
type process struct {
	*machine
	dead              atomic.Bool // the process has crashed, and its actions have no effect
	failed            atomic.Bool // whether the process has exited by itself after a failure
	member            *cluster.Node
	self              cairn.NodeID
	pool              *pool
	guard             *replica.Guard
	exporter          *exporter
	volumeExporter    *exporter
	sandboxExporters  sync.Map // set of *exporter
	nbd               nbdExporter
	actor             *replica.Actor
	runtime           *actors.Runtime
	replicationServer *replication.Server
	conns             *replication.Connections
	grpc              *grpc.Server
	frontEnds         func() frontEnds // creates them on first use
	ctx               context.Context  // ends with the process
	cancel            context.CancelFunc
	running           sync.WaitGroup
}

var errDead = errors.New("the process is dead")

func (m *machine) now() time.Time { return time.Now().Add(time.Duration(m.skew.Load())) }

func (m *machine) dial(ctx context.Context, address string) (net.Conn, error) {
	return m.world.network.dial(ctx, m.name, address)
}

// startProcess starts a simulated server process, which registers its node and pool as soon as the
// cluster is reachable. The caller must assign the result to m.process.
func (m *machine) startProcess() *process {
	w, logger := m.world, slog.New(slog.NewTextHandler(&m.log, &slog.HandlerOptions{Level: slog.LevelInfo}))
	if w.verbose {
		logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelInfo})).With("on", m.name)
	}
	ctx, cancel := context.WithCancel(context.Background())
	p := &process{machine: m, ctx: ctx, cancel: cancel}
	ip := fmt.Sprintf("10.0.0.%d", m.number)
	began := time.Now()
	assembled := make(chan struct{})
	var decider *leader.Leader
	var err error
	p.member, err = cluster.Open(ctx, cluster.Config{
		DataDir: m.dir, Listener: w.network.listen(m.name, m.address), Advertise: m.address, Gossip: cluster.GossipPort{Bind: ip + ":7451"},
		Network: &cluster.Network{Dial: m.dial, Gossip: w.network.newGossipTransport(m.name, ip, 7451)},
		Timing:  scaledClusterTiming(), Clock: func() time.Duration { return time.Since(began) }, Now: m.now, Logger: logger,
		Middleware: func(logs raft.LogStore) raft.LogStore { return &faultyLogStore{logs, p} },
		Duties: []func(context.Context){func(ctx context.Context) {
			select {
			case <-assembled:
				decider.Run(ctx)
			case <-ctx.Done():
			}
		}},
	})
	if err != nil {
		w.t.Fatalf("%s does not start: %v", m.name, err)
	}
	p.watchStateDigests()
	p.self = p.member.Identity().Node
	id := cairn.MakePoolID(p.self, "tank")
	p.pool = &pool{m.store, p}
	p.guard = &replica.Guard{Node: p.self, Viewer: p.member, LeaseValid: p.member.LeaseValid}
	p.exporter, p.volumeExporter = p.newExporter(), p.newExporter()
	server, err := nbd.New(nbd.Config{Host: ip, Port: 10809, Plain: true, Guard: p.guard, Logger: logger})
	m.must(err)
	p.nbd = nbdExporter{server, p.volumeExporter}
	p.conns = &replication.Connections{Dial: p.member.Dial, Silence: scale * 10 * time.Second}
	client, hints := replication.NewClient(p.conns.Conn, 0), new(replication.Hints)
	gatherer := replica.NewReportBatcher(p.member)
	gatherer.Timeout *= scale
	exporters := map[cairn.Protocol]drivers.Exporter{cairn.ProtocolWebDAV: p.exporter, cairn.ProtocolNBD: p.nbd}
	servers, sources := p.newShareServerActor(), []wake.Source{replica.KeysToWake, share.KeysToWake, group.KeysToWake}
	if w.hasShareServers {
		exporters = map[cairn.Protocol]drivers.Exporter{cairn.ProtocolSMB: servers.Router(cairn.ProtocolSMB, p.exporter)}
		sources = append(sources, servers.KeysToWake)
	}
	if w.hasMounters {
		exporters = map[cairn.Protocol]drivers.Exporter{cairn.ProtocolNFS: mounter{p}.Wrap(cairn.ProtocolNFS, p.exporter)}
	}
	poolDrivers := map[cairn.PoolID]drivers.Pool{id: p.pool}
	row := p.describePool()
	if m.isPoolMissing {
		clear(poolDrivers)
		row.Fault = cairn.Fault{Code: cairn.FaultPool, Message: "the disk is missing"}
	}
	p.actor = replica.New(replica.Config{
		Node: p.self, Viewer: p.member, Applier: gatherer, Pools: poolDrivers,
		Exporters: exporters, Mounter: mounter{p},
		Boot: fmt.Sprint("boot-", m.boots), StateDir: m.dir, DialMirror: p.member.DialMirror, Wake: func(key actors.Key) { p.runtime.Wake(key) },
		Puller: client, Asker: client, Patience: scale, Hint: hints.Publish, Now: m.now, Logger: logger, Recheck: scale * time.Minute, StepTimeout: scale * time.Minute,
	})
	p.runtime = actors.New(actors.Config{Logger: logger, SlotTimeout: scale * 10 * time.Second, Backoff: actors.Backoff{Min: scale * 200 * time.Millisecond, Max: scale * time.Minute}})
	p.runtime.Handle(cairn.KindShareServer, servers)
	p.runtime.Handle(cairn.KindReplica, p.actor)
	p.runtime.Handle(cairn.KindPool, &replica.Sweeper{Actor: p.actor, Wake: p.runtime.Wake})
	visitor := barrierStorage{p.newReplicaLocker()}
	shares := &share.Actor{Node: p.self, Viewer: p.member, Applier: p.member, Now: m.now, NewID: w.newToken, Patience: scale}
	p.runtime.Handle(cairn.KindShare, shares)
	p.runtime.Handle(cairn.KindGroup, &group.Actor{
		Node: p.self, Viewer: p.member, Applier: p.member, Now: m.now, NewID: w.newToken, Patience: scale,
		Barrier: &barrier.Coordinator{Self: p.self, Storage: visitor, Conn: p.member.ReadyConn, Patience: scale},
	})
	saver.RegisterWorkers(shares, backupCopier{p}, nil)
	shares.Workers[share.Import] = shares.Importer(p.receiveImport)
	p.runtime.Handle(share.KindWork, shares.LongStepActor())
	p.replicationServer = replication.NewServer(replication.ServerConfig{Self: p.self, Viewer: p.member, Source: p.actor, Hints: hints, Caller: cluster.Caller})
	watcher := &replication.Watcher{Self: p.self, State: p.member.Machine(), Conn: p.conns.Conn, Wake: func(id cairn.ReplicaID) { p.wakeActor(actors.Key{Kind: cairn.KindReplica, ID: string(id)}) }}
	decider = leader.New(failover.Config{Viewer: p.member, Applier: p.member, Asker: client, Leases: p.member, Placer: &placement.Mover{Free: p.member.PoolFree}, Changes: p.member.Machine(), Logger: logger, Free: p.member.PoolFree, Timing: scaledFailoverTiming()}, nil)
	close(assembled)
	p.frontEnds = sync.OnceValue(func() frontEnds { return p.newFrontEnds(client, decider, logger) })
	p.grpc = grpc.NewServer(replication.ServerOption(), grpc.Creds(p.member.ServerCredentials()),
		// The keepalive policy matches that of package rpc/server.
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true}))
	p.member.RegisterPeer(p.grpc)
	peerv1.RegisterReplicationServiceServer(p.grpc, p.replicationServer)
	peerv1.RegisterBarrierServiceServer(p.grpc, &barrier.Server{Storage: visitor, Patience: scale, Admit: func(context.Context) error { return nil }})
	p.running.Go(func() { _ = p.grpc.Serve(p.member.APIListener()) })
	p.running.Go(p.acceptMirrorStreams)
	p.running.Go(func() { watcher.Run(ctx) })
	p.running.Go(func() {
		replica.WaitForLogCatchUp(ctx, p.member, scale*500*time.Millisecond)
		(&wake.Dispatcher{
			Node: p.self, Machine: p.member.Machine(), Wake: p.wakeActor,
			Sources:   sources,
			Observers: []func(*fsm.View, []fsm.Change){shares.Interrupt, servers.Interrupt},
		}).Run(ctx)
	})
	scrubber := &replica.Scrubber{Actor: p.actor, NewID: w.newToken, Subscribe: p.member.Machine().Subscribe, Observe: func(cairn.ShareID, error) {}}
	p.running.Go(func() { scrubber.Run(ctx) })
	probe := &pools.Probe{Driver: func() drivers.Pool { return p.pool }, TimeoutScale: scale, Report: func(failure error) {
		if row.Fault = (cairn.Fault{}); failure != nil {
			row.Fault = pools.DescribeFailure(failure)
		}
		p.announceNode(ctx, row)
		for r := range p.member.View().ReplicasOn(p.self) {
			p.wakeActor(actors.Key{Kind: cairn.KindReplica, ID: string(r.ID)})
		}
	}}
	p.running.Go(func() {
		p.announceNode(ctx, row)
		probe.Run(ctx)
	})
	if w.deletesBackups {
		p.running.Go(func() { p.runBackupDeletions(logger) })
	}
	p.running.Go(func() {
		select {
		case <-p.member.Stopped():
			p.failed.Store(true)
		case <-ctx.Done():
		}
	})
	return p
}

func (p *process) acceptMirrorStreams() {
	for {
		conn, err := p.member.AcceptMirror()
		if err != nil {
			return
		}
		p.running.Go(func() { _ = mirror.Accept(p.ctx, conn, p.actor) }) // The primary gets the error.
	}
}

func (p *process) wakeActor(key actors.Key) {
	p.actor.Interrupt(p.member.View(), cairn.ReplicaID(key.ID))
	p.runtime.Wake(key)
}

func (p *process) describePool() cairn.Pool {
	pool := cairn.Pool{
		ID: cairn.MakePoolID(p.self, "tank"), Node: p.self, Name: "tank", Driver: "memory", Total: 1 << 40, OverSubscriptionPercent: 100,
		Protocols: []cairn.Protocol{cairn.ProtocolNBD, cairn.ProtocolWebDAV}, Capabilities: drivers.CapabilitiesOf(p.pool),
	}
	if p.world.hasShareServers {
		pool.Protocols, pool.Capabilities = []cairn.Protocol{cairn.ProtocolSMB}, append(pool.Capabilities, cairn.CapFence, cairn.CapLiveSnapshot)
	}
	if p.world.hasMounters {
		pool.Protocols = []cairn.Protocol{cairn.ProtocolNFS}
		pool.Capabilities = append(pool.Capabilities, cairn.CapFence, cairn.CapLiveSnapshot, cairn.ProtocolNFS.VolumeCapability())
	}
	slices.Sort(pool.Capabilities)
	return pool
}

// announceNode registers the node and its pool with the cluster, retrying until it succeeds.
func (p *process) announceNode(ctx context.Context, pool cairn.Pool) {
	for ctx.Err() == nil {
		attempt, cancel := context.WithTimeout(ctx, scale*30*time.Second)
		err := p.member.Announce(attempt, cairn.Node{HTTPAddress: p.address, Zone: p.zone}, []cairn.Pool{pool})
		cancel()
		if err == nil {
			p.runtime.Wake(actors.Key{Kind: cairn.KindPool, ID: string(pool.ID)})
			return
		}
		select {
		case <-ctx.Done():
		case <-time.After(scale * 5 * time.Second):
		}
	}
}

// crash simulates a crash of the process. It disconnects the network first, and no later write
// reaches the disk. A silent crash is a reboot, although the files lose no unflushed writes.
func (p *process) crash(silently bool) {
	p.dead.Store(true)
	p.world.network.killConnections(p.name, silently)
	p.world.network.changeConnectivity(func() { p.world.network.paused[p.name] = true })
	if silently {
		p.boots++
	}
	if p.world.volume != nil {
		synctest.Wait()
		defer p.saveFiles()() // Closing the volumes records a clean stop, which a crash does not.
	}
	p.resumeLogDisk()
	p.cancel()
	p.replicationServer.Close()
	p.grpc.Stop()
	closeCtx, cancel := context.WithTimeout(context.Background(), time.Hour)
	defer cancel()
	err := errors.Join(p.runtime.Close(closeCtx), p.nbd.close(closeCtx), p.actor.Close(closeCtx), p.conns.Close(), p.member.Close())
	p.running.Wait()
	if err != nil && p.world.verbose {
		p.world.t.Logf("%s: %v", p.name, err)
	}
	p.world.network.changeConnectivity(func() { delete(p.world.network.paused, p.name) })
}

// hangLogDisk blocks writes to the Raft log until resumeLogDisk is called.
func (m *machine) hangLogDisk() {
	hung := make(chan struct{})
	m.logDiskHung.CompareAndSwap(nil, &hung)
}

func (m *machine) resumeLogDisk() {
	if hung := m.logDiskHung.Swap(nil); hung != nil {
		close(*hung)
	}
}

// faultyLogStore wraps a process's Raft log with write latency and disk faults. A write of a
// crashed process is either dropped or stored without acknowledgement.
type faultyLogStore struct {
	raft.LogStore
	process *process
}

func (d *faultyLogStore) StoreLog(log *raft.Log) error { return d.StoreLogs([]*raft.Log{log}) }

func (d *faultyLogStore) StoreLogs(logs []*raft.Log) error {
	if hung := d.process.logDiskHung.Load(); hung != nil {
		<-*hung
	}
	<-time.After(d.process.world.randomDuration(2 * time.Millisecond))
	if d.process.dead.Load() {
		return errDead
	}
	if d.process.logDiskFull.Load() {
		return syscall.ENOSPC
	}
	if err := d.LogStore.StoreLogs(logs); err != nil {
		return err
	}
	d.process.checkLogEntriesMatchPeers(logs)
	<-time.After(d.process.world.randomDuration(2 * time.Millisecond))
	if d.process.dead.Load() {
		return errDead
	}
	return nil
}

func (p *process) runBackupDeletions(logger *slog.Logger) {
	claims.Runner{
		Node: p.self, Cluster: p.member, Kind: cairn.TaskDeleteBackup, Repository: "offsite", Timeout: scale * time.Minute, Logger: logger,
		Attempt: func(ctx context.Context, task *cairn.Task) error {
			return backupCatalog{repository: &p.world.repository}.Delete(ctx, task.Repository, task.Backup)
		},
	}.Run(p.ctx)
}
