package failover

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/handover"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

const (
	roundInterval = time.Second
	queryTimeout  = 500 * time.Millisecond
	callTimeout   = 5 * time.Second
	// maxFailoversPerCommand limits the shares in one command, which keeps the log entry at about
	// 50 KiB.
	maxFailoversPerCommand = 256
)

// Viewer reads the replicated state.
type Viewer interface {
	// View returns this node's latest state, which may be stale.
	View() *fsm.View
	// ReadView returns a linearizable view, which includes every command committed before the call.
	ReadView(ctx context.Context) (*fsm.View, error)
}

// Applier proposes commands to the state machine. An error means that the command is not known to
// be committed.
type Applier interface {
	Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error)
}

// SyncStateClient queries a node for the sync state of its standbys.
type SyncStateClient interface {
	// SyncStates returns the sync state of the given standbys, and must return when ctx is
	// cancelled. Node clocks differ, so nodes report ages instead of times. AsOf is in this node's
	// clock: the time just before the request was sent, minus the age.
	SyncStates(ctx context.Context, node cairn.NodeID, standbys []cairn.ReplicaID) ([]replica.SyncState, error)
}

// Leases fences a node that is up by withholding its lease, which stops its writes.
type Leases interface {
	// Withhold stops renewing the node's lease, and returns once the lease has definitely expired.
	// The node gets no new lease until the release function is called with a log index and the node
	// has applied that entry.
	//
	// The holds function reports whether the lease is still withheld. It returns false after a
	// leader change, because the next leader grants leases again.
	Withhold(ctx context.Context, node cairn.NodeID) (holds func() bool, release func(index uint64), err error)
}

// Changes notifies subscribers of the rows that each log entry changed, in log order and before the
// next entry is applied. nil changes mean that the state was restored from a snapshot.
type Changes interface {
	Subscribe(notify func(changes []fsm.Change)) (cancel func())
}

// Placer chooses pools for replicas.
type Placer interface {
	// PlaceMove chooses a pool on another node for a replica, or returns why there is none.
	PlaceMove(view *fsm.View, share *cairn.Share, from *cairn.Replica) (cairn.PoolID, error)
	// PlaceNew chooses another pool for a share that cannot be created where it was placed.
	PlaceNew(view *fsm.View, share *cairn.Share) (cairn.PoolID, error)
}

// Config holds the dependencies of the leader's jobs. Fields without a default are required. A
// Controller does not use Placer or Free; the jobs in package actors/leader do.
type Config struct {
	Viewer  Viewer
	Applier Applier
	Asker   SyncStateClient
	Leases  Leases
	Placer  Placer
	Changes Changes
	Logger  *slog.Logger
	// Patience is the cluster's timeout scale factor. The default is 1.
	Patience int
	// Free returns a pool's free bytes, or -1 if unknown. If Free is nil, no pool is considered
	// full.
	Free func(cairn.PoolID) int64
	// Latency returns the latency of a pool's disk. If it is nil, no pool is found slow.
	Latency func(cairn.PoolID) cairn.DiskLatency
	// Used returns the bytes that replicas of one node use with their snapshots. It omits those
	// whose usage is unknown. May be nil.
	Used func(context.Context, *fsm.View, []*cairn.Replica) (map[cairn.ReplicaID]int64, error)
	// Downtime returns for how long between two times no client can have written to a pool's shares with
	// automatic failover. May be nil.
	Downtime func(pool cairn.PoolID, from, to time.Time) time.Duration
	// Observe is called before each round of decisions; done receives the round's last error. May
	// be nil.
	Observe func() (done func(error))
	Timing  Timing // The default is DefaultTiming, scaled by Patience.
}

func (c Config) roles(view *fsm.View) policy.Roles {
	return policy.Roles{View: view, Now: time.Now(), Scale: c.Patience, Window: c.Timing.Rest, Downtime: c.Downtime}
}

// Timing holds the intervals and timeouts of the leader's jobs.
type Timing struct {
	Interval time.Duration // Interval is the time between the leader's periodic checks, which retry pending decisions.
	// Ask is the timeout for querying the standbys' sync state. Shares that need a failover stay
	// unavailable during the query.
	Ask       time.Duration
	Call      time.Duration // Timeout of one linearizable read or proposal.
	Promotion time.Duration // Time that a planned promotion may block writes before it is cancelled.
	Rest      time.Duration // Time for which a role failure counts against its share's budget.
	// Missing is how long a pool may be missing on a node that is up before its shares fail over.
	Missing time.Duration
}

// DefaultTiming returns timing values for nodes on a single local network.
func DefaultTiming() Timing {
	return Timing{Interval: roundInterval, Ask: queryTimeout, Call: callTimeout, Promotion: policy.PromotionTimeout, Rest: policy.BudgetWindow, Missing: policy.MissingPoolTime}
}

// scaledBy returns t with every duration that waits for other nodes multiplied by n.
func (t Timing) scaledBy(n int) Timing {
	for _, wait := range []*time.Duration{&t.Ask, &t.Promotion, &t.Rest, &t.Missing} {
		*wait *= time.Duration(max(1, n))
	}
	return t
}

// Controller performs automatic and forced failovers. Each node has a Controller, which is active
// only while the node is the Raft leader.
type Controller struct {
	config        Config
	term          atomic.Pointer[term] // term is the state of the current leader term. It is nil unless Run is running.
	failoverCount atomic.Uint64
}

// New returns a Controller. Call Run when the node becomes the leader.
func New(config Config) *Controller {
	if config.Timing == (Timing{}) {
		config.Timing = DefaultTiming().scaledBy(config.Patience)
	}
	if config.Observe == nil {
		config.Observe = func() func(error) { return func(error) {} }
	}
	return &Controller{config: config}
}

// Timing returns the configured timing, with defaults applied.
func (c *Controller) Timing() Timing { return c.config.Timing }

// Run performs automatic failovers until ctx is cancelled at the end of the leader's term. Calls
// must not overlap. No state outlives the term: the next leader resumes from the replicated state.
func (c *Controller) Run(ctx context.Context) {
	t := &term{Config: c.config, outages: newOutageTracker(c.config.Viewer, c.config.Timing), failedOver: &c.failoverCount, fences: make(map[cairn.NodeID]*fence)}
	t.reverts = make(failedReverts)
	defer t.fencing.Wait()
	cancel := c.config.Changes.Subscribe(t.outages.handleChanges)
	defer cancel()
	t.outages.handleChanges(nil)
	c.term.Store(t)
	defer c.term.Store(nil)
	defer func() { c.config.Observe()(nil) }() // Clear any reported failure when leadership ends.
	tick := time.NewTicker(c.config.Timing.Interval)
	defer tick.Stop()
	for {
		select {
		case <-t.outages.wake: // This channel is already signalled at the start, so the first round runs immediately.
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		done := c.config.Observe()
		t.lastErr = nil
		t.collectFences()
		t.runPendingFailovers(ctx)
		t.releaseFences(ctx)
		done(t.lastErr)
	}
}

// Reason returns why a share that needs a failover is not failing over. It returns "" if the share
// is not waiting or this node is a follower.
func (c *Controller) Reason(share cairn.ShareID) string {
	if t := c.term.Load(); t != nil {
		return t.reasons.Get(share).Text
	}
	return ""
}

// Failovers returns how many shares this node has failed over, across all terms.
func (c *Controller) Failovers() uint64 { return c.failoverCount.Load() }

// term holds the controller's state for one leader term.
type term struct {
	Config
	outages    *outageTracker
	handovers  slowHandovers
	reverts    failedReverts
	reasons    handover.Reasons
	failedOver *atomic.Uint64 // Counts the shares that were failed over.
	// lastErr is the error of the most recent read or proposal in this round whose outcome is
	// unknown.
	lastErr error

	fences  map[cairn.NodeID]*fence
	fencing sync.WaitGroup
	// lastIndex is the log index of the last confirmed proposal. isUnconfirmed is true if a later
	// one may still commit.
	lastIndex     uint64
	isUnconfirmed bool
}

// runPendingFailovers decides all pending failovers. It uses a linearizable view, which includes
// every earlier failover, even one whose outcome this leader never learned.
func (t *term) runPendingFailovers(ctx context.Context) {
	if !t.reverts.update(t.Viewer.View()) && !t.outages.hasOutages() && len(t.handovers.recent(t.Timing.Promotion)) == 0 {
		t.reasons.Replace(t.Logger, "failover", nil)
		return
	}
	read, cancel := context.WithTimeout(ctx, t.Timing.Call)
	defer cancel()
	view, err := t.Viewer.ReadView(read)
	if err != nil {
		t.lastErr = err
		if ctx.Err() == nil {
			t.Logger.Warn("failover: cannot read the cluster state; retrying in "+t.Timing.Interval.String(), "error", err)
		}
		return
	}
	reasons := make(map[cairn.ShareID]reason)
	t.failOverShares(ctx, view, reasons)
	if ctx.Err() == nil {
		t.reasons.Replace(t.Logger, "failover", reasons)
	}
}

// propose proposes a failover command on behalf of the cluster. The command needs no idempotency
// token: the next round reads the outcome if it is unknown, and the state machine rejects
// duplicates.
func (t *term) propose(ctx context.Context, c *fsm.FailoverShares) (fsm.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, t.Timing.Call)
	defer cancel()
	result, err := t.Applier.Apply(ctx, fsm.Meta{At: time.Now().UnixNano(), Actor: "cluster"}, c)
	if t.isUnconfirmed = err != nil; err != nil {
		t.lastErr = err
	} else {
		t.lastIndex = result.Index
	}
	return result, err
}
