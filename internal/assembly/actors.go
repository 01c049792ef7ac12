package assembly

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/actors/group"
	"github.com/cairn-storage/cairn/actors/leader"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/actors/saver"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/actors/shareserver"
	"github.com/cairn-storage/cairn/actors/wake"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/failover"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/internal/loops"
	"github.com/cairn-storage/cairn/replication"
	"github.com/cairn-storage/cairn/rpc/peer"
	"github.com/cairn-storage/cairn/schedule"
	"github.com/cairn-storage/cairn/tracing"
)

// A run of a background loop counts as stalled after these durations.
const (
	DecisionLimit = 10 * time.Minute // for loops that only read the state and propose commands
	CopyLimit     = 25 * time.Hour   // for loops that copy a share, which may take a day
	sweepLimit    = time.Hour
)

// Parts is what differs between a server and a simulation.
type Parts struct {
	Exporters    map[cairn.Protocol]drivers.Exporter
	Mounter      replica.Mounter
	ShareServers *shareserver.Actor
	Checks       Checks
	// Publish registers the node with the result of DescribePools.
	Publish func(context.Context) error
	// Boot changes whenever the machine may have lost its page cache.
	Boot  string
	Now   func() time.Time
	NewID func() string

	// The remaining fields are optional.
	Tracer       *tracing.Tracer
	DrillClients map[cairn.Protocol]replica.DrillClient
	Rate         int64 // of replication, in bytes per second
	Compression  replication.Compression
	Scrub        Scrub
	// Used is failover.Config.Used.
	Used           func(context.Context, *fsm.View, []*cairn.Replica) (map[cairn.ReplicaID]int64, error)
	FailoverTiming failover.Timing
	// Digest replaces replica.Comparer.Digest for pools whose snapshots have no files.
	Digest func(context.Context, cairn.NodeID, cairn.ReplicaID, cairn.SnapshotID) (replica.Content, error)
}

// Scrub has the settings of replica.Scrubber. With the zero value, scrubs run only on request.
type Scrub struct {
	Schedule *schedule.When
	Pace     mirror.Pacer
	Limit    int64 // 0 lets scrubs exceed Pace
	Stored   func(*fsm.View, *cairn.Replica) int64
}

// Assemble creates the remaining components. The caller may add workers to Shares before Run.
func (n *Node) Assemble(parts Parts) {
	n.parts = parts
	n.Runtime = actors.New(actors.Config{
		Logger: n.config.Logger, PassTimeout: n.slow(saver.MaxDuration), SlotTimeout: n.slow(10 * time.Second),
		Backoff: actors.Backoff{Min: n.slow(200 * time.Millisecond), Max: n.slow(time.Minute)},
	})
	n.assembleReplicas()
	n.assembleShares()
	n.Ports = n.newPortChecker()
	n.Waker = &wake.Dispatcher{
		Node: n.self, Machine: n.Member.Machine(),
		Sources:   []wake.Source{replica.KeysToWake, replica.ComparisonKeysToWake, share.KeysToWake, group.KeysToWake, parts.ShareServers.KeysToWake},
		Observers: []func(*fsm.View, []fsm.Change){parts.Tracer.Follow, n.Shares.Interrupt, parts.ShareServers.Interrupt},
		Wake: func(key actors.Key) {
			n.Replicas.Interrupt(n.Member.View(), cairn.ReplicaID(key.ID))
			n.Runtime.Wake(key)
		},
	}
	n.Leader = leader.New(failover.Config{
		Viewer: n.Member, Applier: n.Member, Asker: n.client, Leases: n.Member, Placer: &placement.Planner{Free: n.Member.PoolFree}, Changes: n.Member.Machine(),
		Logger: n.config.Logger, Patience: n.config.Patience, Free: n.Member.PoolFree, Latency: n.Member.PoolLatency, Used: parts.Used, Timing: parts.FailoverTiming,
		Downtime: n.Member.Downtime,
	}, func(job string) func(error) {
		return n.config.Loops.BeginRun(cairn.LoopID{Loop: cairn.LoopFailover, Instance: job}, n.slow(DecisionLimit))
	})
}

// assembleReplicas creates the actors of replicas and pools, and both sides of replication.
func (n *Node) assembleReplicas() {
	parts, hints, reports := n.parts, new(replication.Hints), replica.NewReportBatcher(n.Member)
	reports.Timeout = n.slow(reports.Timeout)
	n.connections = &replication.Connections{Dial: n.Member.Dial, Silence: n.slow(10 * time.Second)}
	n.client = replication.NewClient(n.connections.Conn, 0)
	n.Replicas = replica.New(replica.Config{
		Node: n.self, Viewer: n.Member, Applier: reports, Pools: n.config.Pools().Drivers(), Exporters: parts.Exporters, Mounter: parts.Mounter,
		Puller: n.client, Asker: n.client, MeasurePool: n.client.MeasurePool, DialMirror: n.Member.DialMirror, Hint: hints.Publish, Wake: n.Runtime.Wake,
		PaceScrub: parts.Scrub.Pace, CanRaiseScrubRate: parts.Scrub.Limit == 0, IsNodeSilent: n.Member.IsSilent, OpenKey: n.Member.OpenVolumeKey,
		PaceCopies: func(ctx context.Context, bytes int) error { return n.server.Pace(ctx, bytes) },
		ObserveReplication: func(id cairn.ReplicaID, err error) {
			n.config.Loops.RecordResult(cairn.LoopID{Loop: cairn.LoopReplication, Instance: string(id)}, err)
		},
		Boot: parts.Boot, StateDir: n.config.Cluster.DataDir, Now: parts.Now, Logger: n.config.Logger,
		Patience: n.config.Patience, Recheck: n.slow(time.Minute), StepTimeout: n.slow(time.Minute),
	})
	n.server = replication.NewServer(replication.ServerConfig{
		Self: n.self, Viewer: n.Member, Source: n.Replicas, Hints: hints, Caller: cluster.Caller,
		Driller: &replica.Driller{Actor: n.Replicas, Source: n.client.Content, Wake: n.Runtime.Wake, Clients: parts.DrillClients},
		Mirrors: n.Replicas.MirrorStatus, MeasurePool: n.Replicas.MeasurePool, Rate: parts.Rate, Compression: parts.Compression,
	})
	n.Locker = &replica.Locker{Actor: n.Replicas, Wake: n.Runtime.Wake}
	n.status = &peer.Actors{Runtime: n.Runtime, Replicas: n.Replicas}
	n.Runtime.Handle(cairn.KindReplica, parts.Tracer.Actor(cairn.KindReplica, n.track(cairn.LoopReconcile, CopyLimit, n.Replicas), n.shareOfReplica))
	n.Runtime.Handle(replica.KindComparison, &replica.Comparer{Actor: n.Replicas, Digest: n.digest})
	n.Runtime.Handle(cairn.KindPool, n.track(cairn.LoopSweep, sweepLimit, &replica.Sweeper{Actor: n.Replicas, Wake: n.Runtime.Wake}))
}

// digest implements replica.Comparer.Digest.
func (n *Node) digest(ctx context.Context, node cairn.NodeID, id cairn.ReplicaID, snap cairn.SnapshotID) (replica.Content, error) {
	switch {
	case n.parts.Digest != nil:
		return n.parts.Digest(ctx, node, id, snap)
	case node == n.self:
		return n.Replicas.Content(ctx, id, snap)
	}
	return n.client.Content(ctx, node, id, snap)
}

// assembleShares creates the actors of shares, groups and share servers.
func (n *Node) assembleShares() {
	n.Shares = &share.Actor{
		Node: n.self, Viewer: n.Member, Applier: n.Member, Now: n.parts.Now, NewID: n.parts.NewID, Patience: n.config.Patience,
		ConfirmSurvivors: n.status.ConfirmFunc(n.Member, n.self), CanVerify: true,
	}
	n.Shares.Workers = map[share.Action]share.Worker{share.Import: n.Shares.Importer(n.Locker.ReceiveVolume)}
	n.Runtime.Handle(share.KindWork, n.Shares.LongStepActor())
	n.Runtime.Handle(cairn.KindShare, n.parts.Tracer.Actor(cairn.KindShare, n.track(cairn.LoopSchedule, DecisionLimit, n.Shares),
		func(id string) cairn.ShareID { return cairn.ShareID(id) }))
	groups := &group.Actor{Node: n.self, Viewer: n.Member, Applier: n.Member, Now: n.parts.Now, NewID: n.parts.NewID, Patience: n.config.Patience}
	groups.Barrier, n.barrier = newSnapshotBarrier(n.Member, n.Locker, n.config.Patience)
	n.Runtime.Handle(cairn.KindGroup, n.track(cairn.LoopSchedule, DecisionLimit, groups))
	n.Runtime.Handle(cairn.KindShareServer, n.parts.ShareServers)
}

func (n *Node) track(loop cairn.Loop, limit time.Duration, actor actors.Actor) actors.Actor {
	return n.config.Loops.WrapActor(loop, loops.FixedTimeLimit(n.slow(limit)), actor)
}

// shareOfReplica returns the ID of a replica's share, or "" if the replica no longer exists.
func (n *Node) shareOfReplica(id string) cairn.ShareID {
	if row := n.Member.View().Replica(cairn.ReplicaID(id)); row != nil {
		return row.Share
	}
	return ""
}

// watchHints wakes a standby when its active replica has a new snapshot.
func (n *Node) watchHints(ctx context.Context) {
	watcher := &replication.Watcher{
		Self: n.self, State: n.Member.Machine(), Conn: n.connections.Conn,
		Wake: func(id cairn.ReplicaID) { n.Runtime.Wake(actors.Key{Kind: cairn.KindReplica, ID: string(id)}) },
	}
	watcher.Run(ctx)
}

func (n *Node) runScrubs(ctx context.Context) {
	scrub := n.parts.Scrub
	scrubber := &replica.Scrubber{
		Actor: n.Replicas, Schedule: scrub.Schedule, Limit: scrub.Limit, Stored: scrub.Stored, NewID: n.parts.NewID, Subscribe: n.Member.Machine().Subscribe,
		Observe: func(id cairn.ShareID, err error) {
			n.config.Loops.RecordResult(cairn.LoopID{Loop: cairn.LoopScrub, Instance: string(id)}, err)
		},
	}
	scrubber.Run(ctx)
}

// AcceptMirrors serves the primaries of this node's mirrors. The streams end with ctx. It returns
// when they have ended and Member is closed.
func (n *Node) AcceptMirrors(ctx context.Context) {
	var streams sync.WaitGroup
	defer streams.Wait()
	for {
		conn, err := n.Member.AcceptMirror()
		if err != nil {
			return
		}
		streams.Go(func() {
			// The primary receives the reason too, and reports it to the operator.
			if err := mirror.Accept(ctx, conn, n.Replicas); err != nil {
				n.config.Logger.Debug("mirror: rejected a stream", "error", err)
			}
		})
	}
}

// CloseReplicas flushes the volumes, and closes the connections of replication. The caller closes
// Runtime and its file servers before, and Member afterwards.
func (n *Node) CloseReplicas(ctx context.Context) error {
	return errors.Join(n.Replicas.Close(ctx), n.connections.Close())
}
