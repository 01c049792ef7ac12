// Package leader runs the three jobs of the Raft leader, each in its own goroutine, so that none can
// delay another:
//
//   - failover (package failover);
//   - the limiter, which admits the steps that need a cluster-wide slot or the leader's telemetry;
//   - the deputy, which runs the steps of shares whose node is down or does not act.
//
// The limiter and the deputy decide nothing about a share: they run share.Plan.
package leader

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/failover"
	"github.com/cairn-storage/cairn/fsm"
)

// scanInterval is how often the recycle bin and the free space of pools are checked.
const scanInterval = 10 * time.Second

// Leader holds the jobs of one node. They run only while the node leads.
type Leader struct {
	*failover.Controller
	config  failover.Config
	observe func(job string) (done func(error))
	limiter atomic.Pointer[limiter] // while Run runs
}

// New returns the jobs of a node. observe, which may be nil, is called before each round of a job:
// "" (failover), "limiter" or "deputy". done receives the round's last error.
func New(config failover.Config, observe func(job string) (done func(error))) *Leader {
	if observe == nil {
		observe = func(string) func(error) { return func(error) {} }
	}
	config.Observe = func() func(error) { return observe("") }
	l := &Leader{Controller: failover.New(config), config: config, observe: observe}
	l.config.Timing = l.Timing()
	return l
}

// Run runs the jobs until the context is cancelled at the end of the leader's term. Nothing
// survives it: the next leader finds everything in the replicated state.
func (l *Leader) Run(ctx context.Context) {
	w := &watch{viewer: l.config.Viewer, cancelled: make(map[cairn.ShareID]share.Sighting)}
	limiter := &limiter{job: l.newJob("limiter", w), failover: l.Controller}
	deputy := &deputy{job: l.newJob("deputy", w)}
	observe := func(changes []fsm.Change) {
		if w.changed(changes) {
			limiter.wake()
		}
	}
	defer l.config.Changes.Subscribe(observe)()
	observe(nil)
	l.limiter.Store(limiter)
	defer l.limiter.Store(nil)
	var jobs sync.WaitGroup
	jobs.Go(func() { l.Controller.Run(ctx) })
	jobs.Go(func() { limiter.run(ctx, limiter.round) })
	jobs.Go(func() { deputy.run(ctx, deputy.round) })
	jobs.Wait()
}

// Reason returns why a share does not fail over, or why a replica of it does not leave its node. It
// is "" if there is no reason, and on a follower.
func (l *Leader) Reason(id cairn.ShareID) string {
	reason := l.Controller.Reason(id)
	if limiter := l.limiter.Load(); limiter != nil {
		return cmp.Or(reason, limiter.reasons.Of(id).Text)
	}
	return reason
}

// job is what the limiter and the deputy have in common.
type job struct {
	failover.Config
	name    string
	watch   *watch
	signal  chan struct{}
	scanned time.Time
	failed  error // the last read or proposal of this round whose outcome is unknown
}

func (l *Leader) newJob(name string, w *watch) job {
	j := job{Config: l.config, name: name, watch: w, signal: make(chan struct{}, 1)}
	j.Observe = func() func(error) { return l.observe(name) }
	return j
}

// wake starts the next round without waiting for the interval.
func (j *job) wake() {
	select {
	case j.signal <- struct{}{}:
	default:
	}
}

func (j *job) run(ctx context.Context, round func(context.Context)) {
	defer func() { j.Observe()(nil) }() // a follower has no failing round
	tick := time.NewTicker(j.Timing.Interval)
	defer tick.Stop()
	for {
		select {
		case <-j.signal:
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		done := j.Observe()
		j.failed = nil
		round(ctx)
		if j.failed != nil && ctx.Err() == nil {
			j.Logger.Warn(j.name+": the cluster did not decide; retrying", "error", j.failed)
		}
		done(j.failed)
	}
}

// isScanDue reports true once in each scanInterval.
func (j *job) isScanDue() bool {
	if time.Since(j.scanned) < scanInterval {
		return false
	}
	j.scanned = time.Now()
	return true
}

// readView returns a view with every earlier decision, also one whose outcome was lost, or nil.
func (j *job) readView(ctx context.Context) *fsm.View {
	ctx, cancel := context.WithTimeout(ctx, j.Timing.Call)
	defer cancel()
	view, err := j.Viewer.ReadView(ctx)
	if err != nil {
		j.failed = err
		return nil
	}
	return view
}

// propose returns why the state machine rejected the command, or an error if its outcome is unknown.
// Commands carry no token: the state machine rejects what has already happened.
func (j *job) propose(ctx context.Context, c fsm.Command) (rejected, err error) {
	ctx, cancel := context.WithTimeout(ctx, j.Timing.Call)
	defer cancel()
	result, err := j.Applier.Apply(ctx, fsm.Meta{At: time.Now().UnixNano(), Actor: "cluster"}, c)
	if err != nil {
		j.failed = err
	}
	return result.Err, err
}

func (j *job) input(runner share.Runner) share.Input {
	return share.Input{Runner: runner, Now: time.Now(), NewID: newID, Timeout: j.Timing.Promotion}
}

// runPlan proposes the steps of a plan that needs no slot.
func (j *job) runPlan(ctx context.Context, view *fsm.View, id cairn.ShareID, in share.Input) error {
	for _, step := range share.Plan(view, view.Share(id), in).Steps {
		rejected, err := j.propose(ctx, step.Command)
		if err != nil {
			return err
		}
		if step.Action == share.ExpireTask {
			j.Logger.Warn(j.name+": "+string(step.Action), "share", id, "rejected", rejected)
		}
	}
	return nil
}

func newID() string { return uuid.Must(uuid.NewV7()).String() }
