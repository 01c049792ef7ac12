// Package replica implements the actor that manages a replica on the node that hosts it. No other
// code modifies the replica's object on a pool or its exports.
//
// A pass is one call of Reconcile. It reads the desired state from the state machine, observes the
// pool and the exporters, performs one idempotent step at a time, and reports the resulting state.
//
// The package depends on the views and commands of package fsm, on the driver interfaces and on
// package actors. It does not depend on Raft, gRPC or any particular driver.
package replica

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/checksum"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/internal/block/space"
	"github.com/cairn-storage/cairn/internal/block/writelog"
)

// Viewer reads the replicated state.
type Viewer interface {
	// View returns this node's newest state, which may lag behind the cluster's.
	View() *fsm.View
	// ReadView returns a linearizable view, which includes everything committed before the call. It
	// blocks no longer than the timeout of a call to another node.
	ReadView(ctx context.Context) (*fsm.View, error)
}

// Missing is a placeholder for a pool whose disk is not available. Its Missing method returns the
// reason.
type Missing interface {
	drivers.Pool
	Missing() error
}

// Applier proposes commands. An error from Apply means that the command is not known to be
// committed. A rejection by the state machine is returned in the result.
type Applier interface {
	Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error)
}

// Config configures an Actor. Pools and Exporters are those of the local node. The caller must not
// modify them, except through SetPool and SetExporter.
type Config struct {
	Node      cairn.NodeID
	Viewer    Viewer
	Applier   Applier
	Pools     map[cairn.PoolID]drivers.Pool
	Exporters map[cairn.Protocol]drivers.Exporter
	// Mounter is nil on a node that cannot serve shares on volumes.
	Mounter Mounter
	// Puller fetches snapshots from the nodes of active replicas. It is nil on a node that cannot
	// host standbys.
	Puller Puller
	// Asker queries other nodes for the replication progress of their standbys. It may be nil if no
	// standby can have newer data than a local active replica.
	Asker SyncStateClient
	// Patience multiplies the timeouts for responses from other nodes. The default is 1.
	Patience int
	// Hint notifies a node that one of its standbys may have a snapshot to pull. It must not block.
	// May be nil.
	Hint func(node cairn.NodeID, standby cairn.ReplicaID)
	// ObserveReplication receives the result of each attempt to create a sync point or to update
	// a standby. It must not block. May be nil.
	ObserveReplication func(cairn.ReplicaID, error)
	// DialMirror opens a stream to the node of a mirror. It is nil on a node that cannot host
	// synchronous volumes, which then needs neither Wake nor Boot.
	DialMirror func(context.Context, cairn.NodeID) (net.Conn, error)
	// IsNodeSilent reports whether another node has stopped responding. It must not block. May be nil.
	IsNodeSilent func(cairn.NodeID) bool
	// MeasurePool calls Actor.MeasurePool on another node. If it is nil, pools have no reserve.
	MeasurePool func(context.Context, cairn.NodeID, cairn.PoolID) (space.Free, error)
	// OpenKey decrypts the key of a volume. It is nil on a node that cannot serve encrypted data.
	OpenKey func(context.Context, cairn.VolumeKey) ([]byte, error)
	// PaceScrub and PaceCopies limit what scrubs read, and what primaries send to mirrors that catch
	// up. They may be nil.
	PaceScrub, PaceCopies func(ctx context.Context, bytes int) error
	// CanRaiseScrubRate lets scrubs exceed PaceScrub, so that they end within their period.
	CanRaiseScrubRate bool
	// Wake schedules a pass.
	Wake func(actors.Key)
	// Boot changes whenever the machine may have lost its page cache.
	Boot string
	// StateDir is a directory outside the pools, for failures that a pool cannot record, and for
	// SaveSyncTimes. It may be empty.
	StateDir string
	Logger   *slog.Logger
	// Now returns the current time. The default is time.Now.
	Now func() time.Time
	// StepTimeout bounds an observation, a report, or a driver call that moves no data. The default
	// is 1 minute. A call that may walk or copy the replica gets additional time for the replica's
	// size at 8 MiB/s.
	StepTimeout time.Duration
	// Recheck is the interval at which a healthy replica is observed without a wake, to detect
	// losses caused outside of Cairn. The default is 1 minute.
	Recheck time.Duration
}

// minCopyRate is the rate, in bytes per second, below which a copy counts as hung. maxCopyDuration
// bounds any copy.
const (
	minCopyRate     = 8 << 20
	maxCopyDuration = 24 * time.Hour
)

// Actor reconciles replicas. It is safe for concurrent use on different replicas, which is how
// package actors calls it.
type Actor struct {
	cfg       Config
	storage   atomic.Pointer[map[cairn.PoolID]drivers.Pool]
	startedAt time.Time
	tables    atomic.Pointer[map[cairn.Protocol]*exportTable]
	// hasCaughtUp is set once this process has read a linearizable view. Every later local view
	// includes all that was committed before the process started.
	hasCaughtUp atomic.Bool
	restores    sync.Map // Maps cairn.ReplicaID to *activeRestore.
	// closeRequests maps a cairn.ReplicaID to the channel on which CloseReplicasIn waits.
	closeRequests sync.Map

	mu      sync.Mutex
	infos   map[cairn.PoolID]drivers.Info
	orphans map[cairn.ReplicaID]Orphan
	// In-memory replication state: the progress of local standbys, and what remote standbys have
	// received from local active replicas.
	transfers  map[cairn.ReplicaID]*transfer
	syncStates map[cairn.ReplicaID]SyncState
	syncTimes  map[cairn.ReplicaID]syncTime // As stored. The map is replaced, and never changed.
	// Sync states read from the pool, for standbys that are not yet in syncStates.
	syncStateCache map[cairn.ReplicaID]cachedSyncState
	sources        map[cairn.ReplicaID]*sourceState
	intervalStarts map[cairn.ReplicaID]time.Time // Start of each active replica's current sync interval.
	snapshotTimes  map[cairn.SnapshotID]int64    // Creation times of user snapshots, until they are reported.
	pins           map[pinKey]int                // Number of readers of each pinned snapshot.
	// ID of the standby clone that the running failover drill uses, or "" if no drill is running.
	drillClone    cairn.ReplicaID
	lockRequests  map[cairn.ReplicaID]*lockRequest  // Pending requests to lock a replica.
	mirrors       map[cairn.ReplicaID]*mirrorVolume // Open replicas of synchronous volumes.
	mirrorWriters chan struct{}
	sumCache      *checksum.Cache
	unsynced      map[cairn.PoolID]*atomic.Int64 // See mirror.Config.Unsynced.
	catchUps      mirror.Queue
	originWaits   map[cairn.ReplicaID]originWait
	findings      *findings
	spaces        poolSpaces
}

// New returns an Actor with the given configuration.
func New(cfg Config) *Actor {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Hint == nil {
		cfg.Hint = func(cairn.NodeID, cairn.ReplicaID) {}
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.StepTimeout <= 0 {
		cfg.StepTimeout = time.Minute
	}
	cfg.Patience = max(cfg.Patience, 1)
	if cfg.Recheck <= 0 {
		cfg.Recheck = time.Minute
	}
	a := &Actor{
		cfg:            cfg,
		startedAt:      cfg.Now(),
		infos:          make(map[cairn.PoolID]drivers.Info),
		orphans:        make(map[cairn.ReplicaID]Orphan),
		transfers:      make(map[cairn.ReplicaID]*transfer),
		syncStates:     make(map[cairn.ReplicaID]SyncState),
		syncStateCache: make(map[cairn.ReplicaID]cachedSyncState),
		sources:        make(map[cairn.ReplicaID]*sourceState),
		intervalStarts: make(map[cairn.ReplicaID]time.Time),
		snapshotTimes:  make(map[cairn.SnapshotID]int64),
		pins:           make(map[pinKey]int),
		lockRequests:   make(map[cairn.ReplicaID]*lockRequest),
		mirrors:        make(map[cairn.ReplicaID]*mirrorVolume),
		mirrorWriters:  make(chan struct{}, maxMirrorWriters),
		sumCache:       checksum.NewCache(sumCacheSize),
		unsynced:       make(map[cairn.PoolID]*atomic.Int64),
		originWaits:    make(map[cairn.ReplicaID]originWait),
		findings:       newFindings(),
		spaces:         poolSpaces{reserves: make(map[cairn.PoolID]*space.Reserve), gauges: make(map[cairn.PoolID]*space.Gauge), logs: make(map[cairn.PoolID]*writelog.Budget)},
	}
	a.syncTimes = a.loadSyncTimes()
	a.storage.Store(&cfg.Pools)
	a.tables.Store(&map[cairn.Protocol]*exportTable{})
	for protocol, exporter := range cfg.Exporters {
		a.SetExporter(protocol, exporter)
	}
	return a
}

// SetPool replaces a local pool, such as one whose disk was missing. The caller must then wake the
// pool's replicas. A nil pool removes it.
func (a *Actor) SetPool(id cairn.PoolID, pool drivers.Pool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.infos, id)
	pools := maps.Clone(a.pools())
	if pools[id] = pool; pool == nil {
		delete(pools, id)
	}
	a.storage.Store(&pools)
}

// pools returns the current pools of this node.
func (a *Actor) pools() map[cairn.PoolID]drivers.Pool { return *a.storage.Load() }

// maxSteps bounds the steps of one attempt. Each step runs once, so only a replica with hundreds of
// snapshots to create or delete approaches the limit. The next pass does the rest.
const maxSteps = 1000

// maxAttempts bounds how often one Reconcile call starts over because the desired state changed.
const maxAttempts = 4

// Reconcile moves the replica towards its desired state and reports the result. It returns the
// fault that it reported, or the error that prevented the report.
func (a *Actor) Reconcile(ctx context.Context, id string) (actors.Outcome, error) {
	a.yieldToLockRequest(ctx, cairn.ReplicaID(id))
	p := &pass{Actor: a, id: cairn.ReplicaID(id)}
	if err := a.closeIfRequested(ctx, p.id); err != nil {
		return actors.Outcome{}, fmt.Errorf("replica: close it on its failed disk: %w", err)
	}
	if err := p.loadInitialView(ctx); err != nil {
		return actors.Outcome{}, err
	}
	var outcome actors.Outcome
	var err error
	for range maxAttempts {
		outcome, err = p.reconcileWithCurrentView(ctx)
		switch {
		case errors.Is(err, errViewReplaced):
		case errors.Is(err, errViewUnconfirmed):
			return actors.Outcome{}, err
		case errors.Is(err, errNeedsLinearizableView), errors.Is(err, cairn.ErrStale):
			if err := p.loadLinearizableView(ctx); err != nil {
				return actors.Outcome{}, err
			}
		case err != nil:
			return outcome, fmt.Errorf("replica: %w", err)
		default:
			return outcome, nil
		}
	}
	return actors.Outcome{}, fmt.Errorf("replica: its wanted state keeps changing: %w", err)
}

// errNeedsLinearizableView means that the next step modifies data, and the local view may be too
// stale to decide that.
var errNeedsLinearizableView = errors.New("decision not confirmed")

// errViewReplaced means that the pass has loaded a newer view than the attempt's.
// errViewUnconfirmed means that it could not load a linearizable one.
var (
	errViewReplaced    = errors.New("view is outdated")
	errViewUnconfirmed = errors.New("replica: confirm its wanted state")
)

// pass holds the state of one Reconcile call. It chooses the view of the cluster state for each
// attempt within that call.
type pass struct {
	*Actor
	id             cairn.ReplicaID
	view           *fsm.View
	isLinearizable bool // The view is linearizable.
	async          asyncPassState
}

// loadInitialView loads the node's local view of the cluster state. The first load after a process
// starts uses a linearizable read instead, and later views are never older.
//
// A process starts from its last Raft snapshot, which may still show a share as served by this
// node. The previous process may since have made the replica read-only and reported that, so that
// another node can take over. If this process exported the share, clients' writes would be in no
// sync point and would be lost.
func (p *pass) loadInitialView(ctx context.Context) error {
	if p.hasCaughtUp.Load() {
		p.view = p.cfg.Viewer.View()
		return nil
	}
	if err := p.loadLinearizableView(ctx); err != nil {
		return err
	}
	p.hasCaughtUp.Store(true)
	return nil
}

// loadLinearizableView replaces the pass's view with a linearizable one. A node that has just
// started or was partitioned has a stale view. In that view, a revert that completed long ago may
// still appear requested, and repeating it would destroy all later writes. No step that modifies
// data therefore relies on the local view alone.
func (p *pass) loadLinearizableView(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, p.cfg.StepTimeout)
	defer cancel()
	view, err := p.cfg.Viewer.ReadView(ctx)
	if err != nil {
		return fmt.Errorf("%w: %w", errViewUnconfirmed, err)
	}
	p.view, p.isLinearizable = view, true
	return nil
}

// confirmView makes the pass's view linearizable. If no log entry was applied in between, the view
// is the same, and the attempt continues without observing the pool again.
func (p *pass) confirmView(ctx context.Context) error {
	if p.isLinearizable {
		return nil
	}
	index := p.view.Index()
	if err := p.loadLinearizableView(ctx); err != nil {
		return err
	}
	if p.view.Index() != index {
		return errViewReplaced
	}
	return nil
}

func (p *pass) reconcileWithCurrentView(ctx context.Context) (actors.Outcome, error) {
	row := p.view.Replica(p.id)
	rest := strayReplica{p.Actor, p.id}
	if row == nil {
		return actors.Outcome{}, rest.cleanUp(ctx, p.isLinearizable)
	}
	rest.forgetOrphan(row.Pool)
	if row.Node != p.cfg.Node {
		return actors.Outcome{}, rest.unexportFromAllExporters(ctx)
	}
	if p.isLocalPoolStillMarkedMissing(row.Pool) {
		return actors.Outcome{Again: time.Second}, nil
	}
	s := p.newReconcileSubject(p.view, row)
	if row.Want.IsConversionTarget && row.Want.Presence == cairn.Present {
		return actors.Outcome{}, s.convertFiles(ctx)
	}
	a := &attempt{subject: s, confirmView: p.confirmView, results: newStepResults(), publisher: newPublisher(s), mutator: mutator{s}}
	if set := p.view.MirrorSet(row.Share); set != nil {
		a.replication = &syncStrategy{subject: s, results: a.results, set: set}
	} else {
		a.replication = newAsyncStrategy(s, a.results, a.publisher, &p.async)
	}
	return a.convergeAndReport(ctx)
}

// isLocalPoolStillMarkedMissing reports whether a pool is available locally while the cluster still
// considers it missing. Until the cluster learns otherwise, it may fail over the pool's shares
// without consulting this node.
func (p *pass) isLocalPoolStillMarkedMissing(id cairn.PoolID) bool {
	row, pool := p.view.Pool(id), p.pools()[id]
	if _, missing := pool.(Missing); row == nil || pool == nil || missing {
		return false
	}
	return row.Fault.Code == cairn.FaultPool
}
