// Package replica is the actor of a replica, on the node that hosts it: the only code that touches the replica's object
// on a pool and its exports. Every pass reads what the state machine wants, looks at what the pool and the exporters
// have, takes one idempotent step at a time towards the first, and reports what it found.
//
// It knows views and one command of package fsm, the driver contract and package actors. It knows no Raft, no gRPC and no
// particular driver.
package replica

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// Viewer reads the replicated state.
type Viewer interface {
	// View is the newest state that this node has. It may be older than the cluster's.
	View() *fsm.View
	// ReadView is linearizable: it holds everything that was committed before the call. It does not take longer than a call to another node may.
	ReadView(ctx context.Context) (*fsm.View, error)
}

// Missing is a pool whose disk is not there yet: all that it does is say why.
type Missing interface {
	drivers.Pool
	Missing() error
}

// Applier proposes commands. An error says that nothing is known to be decided; a refusal is in the result.
type Applier interface {
	Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error)
}

// Config is what the actor works with. Pools and Exporters are those of this node; they must not change but by SetPool.
type Config struct {
	Node      cairn.NodeID
	Viewer    Viewer
	Applier   Applier
	Pools     map[cairn.PoolID]drivers.Pool
	Exporters map[cairn.Protocol]drivers.Exporter
	// Puller reaches the nodes of active replicas; nil on a node that can have no standbys.
	Puller Puller
	// Asker reaches the nodes of standbys; nil where nobody can have newer data than an active replica here.
	Asker Asker
	// Patience is how many times as long as usual the nodes of the cluster wait for each other: 1 unless set.
	Patience int
	// Hint tells a node that one of its standbys may lack something. It must not block; nil tells nobody.
	Hint func(node cairn.NodeID, standby cairn.ReplicaID)
	// ObserveReplication receives the result of each attempt to create a sync point or to update
	// a standby. It must not block. May be nil.
	ObserveReplication func(cairn.ReplicaID, error)
	Logger             *slog.Logger
	// Now is time.Now unless set.
	Now func() time.Time
	// StepTimeout bounds a driver call that moves no data, a look, and a report: 1 minute unless set. A call that may walk
	// or copy the replica gets the time that its size takes at 8 MiB/s on top.
	StepTimeout time.Duration
	// Recheck is how often a healthy replica is looked at without being woken, so that what was lost behind our back is
	// noticed: 1 minute unless set.
	Recheck time.Duration
}

// slowestCopy is the rate, in bytes per second, below which a copy counts as hung; longestCopy is what no copy may exceed.
const (
	slowestCopy = 8 << 20
	longestCopy = 24 * time.Hour
)

// Actor reconciles replicas. It is safe for concurrent use on different replicas, as package actors uses it.
type Actor struct {
	cfg     Config
	storage atomic.Pointer[map[cairn.PoolID]drivers.Pool]
	started time.Time
	served  map[cairn.Protocol]*served
	// caughtUp: this process has seen a linearizable view, so that every local one since holds what was committed before it began.
	caughtUp atomic.Bool
	writers  sync.Map // *writer by cairn.ReplicaID

	mu      sync.Mutex
	infos   map[cairn.PoolID]drivers.Info
	orphans map[cairn.ReplicaID]Orphan
	// Soft state of replication: what standbys here are doing, and what standbys elsewhere have of the active ones here.
	pulls   map[cairn.ReplicaID]*transfer
	syncs   map[cairn.ReplicaID]SyncState
	glances map[cairn.ReplicaID]glance // of standbys that are not in syncs yet
	feeds   map[cairn.ReplicaID]*feed
	cuts    map[cairn.ReplicaID]time.Time // when an active replica was last looked at for a sync point
	taken   map[cairn.SnapshotID]int64    // when users' snapshots were cut, until that is on record
	holds   map[held]int                  // snapshots that drills read
	drill   cairn.ReplicaID               // the clone of the drill that runs here; "" if none does
	guests  map[cairn.ReplicaID]*guest    // who waits for the place of an actor
}

// New makes the actor.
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
		cfg:     cfg,
		started: cfg.Now(),
		served:  make(map[cairn.Protocol]*served),
		infos:   make(map[cairn.PoolID]drivers.Info),
		orphans: make(map[cairn.ReplicaID]Orphan),
		pulls:   make(map[cairn.ReplicaID]*transfer),
		syncs:   make(map[cairn.ReplicaID]SyncState),
		glances: make(map[cairn.ReplicaID]glance),
		feeds:   make(map[cairn.ReplicaID]*feed),
		cuts:    make(map[cairn.ReplicaID]time.Time),
		taken:   make(map[cairn.SnapshotID]int64),
		holds:   make(map[held]int),
		guests:  make(map[cairn.ReplicaID]*guest),
	}
	a.storage.Store(&cfg.Pools)
	for protocol, exporter := range cfg.Exporters {
		a.served[protocol] = &served{exporter: exporter, now: cfg.Now, every: cfg.Recheck}
	}
	return a
}

// SetPool replaces a pool of this node, such as one whose disk was missing. Who calls it wakes the replicas there. One call at a time.
func (a *Actor) SetPool(id cairn.PoolID, pool drivers.Pool) {
	pools := maps.Clone(a.pools())
	pools[id] = pool
	a.storage.Store(&pools)
}

// pools are those of this node, as they are now.
func (a *Actor) pools() map[cairn.PoolID]drivers.Pool { return *a.storage.Load() }

// maxSteps bounds a pass. Each step is taken once in it, so only a replica with hundreds of snapshots to cut or remove gets
// near; what is left is done by the next pass.
const maxSteps = 1000

// maxRereads bounds how often one pass starts again because what is wanted has changed under it.
const maxRereads = 4

// Reconcile takes the replica towards what is wanted and reports. The error is the fault that it reported, or why it could
// not report.
func (a *Actor) Reconcile(ctx context.Context, id string) (actors.Outcome, error) {
	a.makeRoom(ctx, cairn.ReplicaID(id))
	p := &pass{Actor: a, id: cairn.ReplicaID(id)}
	if err := p.begin(ctx); err != nil {
		return actors.Outcome{}, err
	}
	var outcome actors.Outcome
	var err error
	for range maxRereads {
		outcome, err = p.run(ctx)
		switch {
		case errors.Is(err, errUnconfirmed), errors.Is(err, cairn.ErrStale):
			if err := p.confirm(ctx); err != nil {
				return actors.Outcome{}, err
			}
		case err != nil:
			return actors.Outcome{}, fmt.Errorf("replica: %w", err)
		default:
			return outcome, nil
		}
	}
	return actors.Outcome{}, fmt.Errorf("replica: its wanted state keeps changing: %w", err)
}

// errUnconfirmed: the next step changes data, and this node's own view may be too old to decide that.
var errUnconfirmed = errors.New("decision not confirmed")

// pass is one call of Reconcile. It chooses the view that each attempt acts on.
type pass struct {
	*Actor
	id        cairn.ReplicaID
	view      *fsm.View
	confirmed bool // view is linearizable
	async     asyncMemory
}

// begin takes the local view, but the first one of a process is linearizable. A process starts with the state of its last snapshot of the
// log. By that a share may be its to serve which the process before it has sealed, and told so, for another node to take over: what
// clients then wrote here would be in no sync point. Later views are never older than the first one.
func (p *pass) begin(ctx context.Context) error {
	if p.caughtUp.Load() {
		p.view = p.cfg.Viewer.View()
		return nil
	}
	if err := p.confirm(ctx); err != nil {
		return err
	}
	p.caughtUp.Store(true)
	return nil
}

// confirm replaces the view with a linearizable one. A node that has just started, or was cut off, has an old view: by it
// a revert that was done long ago looks wanted, and would destroy what was written since. So no step that touches data is
// taken on the word of the local view alone.
func (p *pass) confirm(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, p.cfg.StepTimeout)
	defer cancel()
	view, err := p.cfg.Viewer.ReadView(ctx)
	if err != nil {
		return fmt.Errorf("replica: confirm its wanted state: %w", err)
	}
	p.view, p.confirmed = view, true
	return nil
}

func (p *pass) run(ctx context.Context) (actors.Outcome, error) {
	row := p.view.Replica(p.id)
	rest := leftover{p.Actor, p.id}
	if row == nil {
		return actors.Outcome{}, rest.clean(ctx, p.confirmed)
	}
	rest.forgetOrphan(row.Pool)
	if row.Node != p.cfg.Node {
		return actors.Outcome{}, rest.withdraw(ctx)
	}
	if p.awaited(row.Pool) {
		return actors.Outcome{Again: time.Second}, nil
	}
	s := p.newSubject(p.view, row)
	a := &attempt{subject: s, confirmed: p.confirmed, results: newResults(), publisher: newPublisher(s), mutator: mutator{s}}
	a.replication = newAsync(s, a.results, a.publisher, &p.async)
	return a.run(ctx)
}

// awaited reports whether a pool is there that the cluster counts as missing. Until the cluster knows better it may give the shares there to
// other replicas, without asking this node.
func (p *pass) awaited(id cairn.PoolID) bool {
	row, pool := p.view.Pool(id), p.pools()[id]
	if _, missing := pool.(Missing); row == nil || pool == nil || missing {
		return false
	}
	return row.Fault.Code == cairn.FaultPool
}
