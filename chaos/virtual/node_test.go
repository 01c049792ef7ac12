package virtual

import (
	"cmp"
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
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/actors/saver"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/pools"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/nbd"
	"github.com/cairn-storage/cairn/failover"
	"github.com/cairn-storage/cairn/internal/assembly"
	"github.com/cairn-storage/cairn/internal/claims"
	"github.com/cairn-storage/cairn/internal/loops"
	"github.com/cairn-storage/cairn/replication"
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
	for _, d := range []*time.Duration{&t.Interval, &t.Ask, &t.Call, &t.Promotion, &t.Rest, &t.Missing} {
		*d *= scale
	}
	return t
}

// machine is a simulated host. Its disks outlive its processes.
type machine struct {
	clientSide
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
	hasCable    atomic.Bool // whether its interface to the second network has an address
	image       *image      // backup of the machine; nil if none
	log         logTail     // recent log output of its processes
	// isPoolMissing makes the next process start without the pool's disk.
	isPoolMissing bool
	isWitness     bool // must be set before the machine joins
	// process is nil while the machine is down. Only the test goroutine replaces it, holding
	// users.mu once users are running.
	process *process
}

// process is one run of a server. It runs the server's assembly, with a pool in memory and
// without the file servers.
type process struct {
	*machine
	dead             atomic.Bool // the process has crashed, and its actions have no effect
	failed           atomic.Bool // whether the process has exited by itself after a failure
	core             *assembly.Node
	pools            pools.Set
	member           *cluster.Node
	self             cairn.NodeID
	pool             *pool
	guard            *replica.Guard
	exporter         *exporter
	volumeExporter   *exporter
	sandboxExporters sync.Map // set of *exporter
	nbd              nbdExporter
	actor            *replica.Actor
	grpc             *grpc.Server
	frontEnds        func() frontEnds // creates them on first use
	ctx              context.Context  // ends with the process
	cancel           context.CancelFunc
	running          sync.WaitGroup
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
	p.open(logger)
	p.core.Assemble(p.newParts(logger))
	p.actor = p.core.Replicas
	saver.RegisterWorkers(p.core.Shares, backupCopier{p}, nil)
	p.core.Shares.Workers[share.Import] = p.core.Shares.Importer(p.receiveImport)
	p.frontEnds = sync.OnceValue(func() frontEnds { return p.newFrontEnds(logger) })
	p.grpc = grpc.NewServer(replication.ServerOption(), grpc.Creds(p.member.ServerCredentials()),
		// The keepalive policy matches that of package rpc/server.
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true}))
	if m.isWitness { // Its actors exist only so that crash can close them.
		p.runWitness(logger)
		return p
	}
	p.core.Register(p.grpc)
	p.running.Go(func() { _ = p.grpc.Serve(p.member.APIListener()) })
	p.running.Go(func() { p.core.AcceptMirrors(ctx) })
	p.running.Go(func() { p.core.WatchPool(ctx, p.pools[0]) })
	p.running.Go(func() {
		if err := p.core.Run(ctx, func() {}); err != nil {
			logger.Error("the server stops", "error", err)
			p.failed.Store(true)
		}
	})
	if w.deletesBackups {
		p.running.Go(func() { p.runBackupDeletions(logger) })
	}
	return p
}

func (p *process) runWitness(logger *slog.Logger) {
	p.member.RegisterPeer(p.grpc)
	p.running.Go(func() { _ = p.grpc.Serve(p.member.APIListener()) })
	p.running.Go(func() {
		if err := p.core.RunWitness(p.ctx, func() cairn.Node { return cairn.Node{Zone: p.zone} }); err != nil {
			logger.Error("the witness stops", "error", err)
			p.failed.Store(true)
		}
	})
}

func (m *machine) ip() string { return fmt.Sprint("10.0.0.", m.number) }

// open opens the pool and the cluster member.
func (p *process) open(logger *slog.Logger) {
	network, began, isPoolMissing := p.world.network, time.Now(), p.isPoolMissing
	id, err := cluster.LoadIdentity(p.dir)
	p.must(err)
	p.self, p.pool = id.Node, &pool{p.store, p}
	p.pools, err = pools.Open(p.ctx, p.self, p.dir, []pools.Config{{
		Name: "tank", Driver: "memory", Path: p.dir, // Only pools with a path are timed.
		Open: func(context.Context, cairn.PoolID, bool) (drivers.Pool, error) {
			if isPoolMissing {
				return nil, errors.New("the disk is missing")
			}
			return p.pool, nil
		},
	}}, logger)
	p.must(err)
	timing := scaledClusterTiming()
	if p.world.isFrugal { // No decision about a share depends on either.
		timing.Probe, timing.Raft.Commit = 10*timing.Probe, 10*timing.Raft.Commit
	}
	p.core, err = assembly.Open(p.ctx, assembly.Config{
		Pools: func() pools.Set { return p.pools }, Loops: new(loops.Tracker), Logger: logger, Slowdown: scale,
		Cluster: cluster.Config{
			DataDir: p.dir, Listener: network.listen(p.name, p.address), Advertise: p.address, Gossip: cluster.GossipPort{Bind: p.ip() + ":7451"},
			Network: &cluster.Network{Dial: p.dial, Gossip: network.newGossipTransport(p.name, p.ip(), 7451), Addresses: p.listAddresses, Listen: p.listen},
			Timing:  timing, Clock: func() time.Duration { return time.Since(began) }, Now: p.now, Logger: logger,
			Middleware: func(logs raft.LogStore) raft.LogStore { return &faultyLogStore{logs, p} },
		},
	})
	if err != nil {
		p.world.t.Fatalf("%s does not start: %v", p.name, err)
	}
	p.member, p.guard = p.core.Member, p.core.Guard
	p.watchStateDigests()
}

// newParts creates the exporters.
func (p *process) newParts(logger *slog.Logger) assembly.Parts {
	p.exporter, p.volumeExporter = p.newExporter(), p.newExporter()
	server, err := nbd.New(nbd.Config{Host: p.ip(), Port: 10809, Plain: true, Guard: p.guard, Logger: logger})
	p.must(err)
	p.nbd = nbdExporter{server, p.volumeExporter}
	servers := p.newShareServerActor()
	exporters := map[cairn.Protocol]drivers.Exporter{cairn.ProtocolWebDAV: p.exporter, cairn.ProtocolNBD: p.nbd}
	if p.world.hasShareServers {
		exporters = map[cairn.Protocol]drivers.Exporter{cairn.ProtocolSMB: servers.Router(cairn.ProtocolSMB, p.exporter)}
	}
	if p.world.hasMounters {
		exporters = map[cairn.Protocol]drivers.Exporter{cairn.ProtocolNFS: mounter{p}.Wrap(cairn.ProtocolNFS, p.exporter)}
	}
	if p.world.hasAddresses {
		exporters = map[cairn.Protocol]drivers.Exporter{cairn.ProtocolNFS: cmp.Or[drivers.Exporter](exporters[cairn.ProtocolNFS], p.exporter), cairn.ProtocolNBD: p.nbd}
	}
	return assembly.Parts{
		Exporters: exporters, Mounter: mounter{p}, ShareServers: servers, Checks: p.newChecks(), Publish: p.publish,
		Boot: fmt.Sprint("boot-", p.boots), Now: p.now, NewID: p.world.newToken, FailoverTiming: scaledFailoverTiming(), Digest: p.world.digest,
	}
}

func (p *process) publish(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, scale*10*time.Second)
	defer cancel()
	rows, err := p.core.DescribePools(ctx, func(context.Context, *pools.Pool) (cairn.Pool, error) { return p.describePool(), nil })
	if err != nil {
		return err
	}
	return p.member.Announce(ctx, cairn.Node{HTTPAddress: p.address, Zone: p.zone}, rows)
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
	if p.world.hasAddresses {
		pool.Protocols = []cairn.Protocol{cairn.ProtocolNBD, cairn.ProtocolNFS}
		pool.Capabilities = append(pool.Capabilities, cairn.CapFence, cairn.CapLiveSnapshot, cairn.CapNBDAddress)
	}
	slices.Sort(pool.Capabilities)
	pool.Capabilities = slices.Compact(pool.Capabilities)
	return pool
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
	p.grpc.Stop()
	closeCtx, cancel := context.WithTimeout(context.Background(), time.Hour)
	defer cancel()
	err := errors.Join(p.core.Runtime.Close(closeCtx), p.nbd.close(closeCtx), p.core.CloseReplicas(closeCtx), p.member.Close(), p.pools.Close())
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
