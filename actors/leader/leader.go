// Package leader runs the three jobs of the Raft leader. Each has its own goroutine, so that no job
// can delay another:
//
//   - the failover controller (package failover);
//   - the limiter, which admits steps that need a cluster-wide slot or the leader's telemetry;
//   - the deputy, which runs the steps of shares whose node is down or unresponsive.
//
// The limiter and the deputy make no decisions about shares themselves: they run share.Plan.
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

// Leader holds the leader jobs of one node. The jobs run only while the node is the Raft leader.
type Leader struct {
	*failover.Controller
	config  failover.Config
	observe func(job string) (done func(error))
	limiter atomic.Pointer[limiter] // limiter is the running limiter job. It is nil unless Run is running.
}

// New returns the leader jobs for a node. observe, which may be nil, is called before each round
// with the job's name: "" (failover), "limiter" or "deputy". The function that it returns receives
// the round's last error.
func New(config failover.Config, observe func(job string) (done func(error))) *Leader {
	if observe == nil {
		observe = func(string) func(error) { return func(error) {} }
	}
	config.Observe = func() func(error) { return observe("") }
	l := &Leader{Controller: failover.New(config), config: config, observe: observe}
	l.config.Timing = l.Timing()
	return l
}

// Run runs the jobs until ctx is cancelled at the end of the leader's term. No state outlives the
// term: the next leader resumes from the replicated state.
func (l *Leader) Run(ctx context.Context) {
	w := &taskWatcher{viewer: l.config.Viewer}
	limiter := &limiter{job: l.newJob("limiter", w), failover: l.Controller}
	deputy := &deputy{job: l.newJob("deputy", w)}
	observe := func(changes []fsm.Change) {
		if w.handleChanges(changes) {
			limiter.wake()
		}
	}
	defer l.config.Changes.Subscribe(observe)()
	observe(nil)
	l.limiter.Store(limiter)
	defer l.limiter.Store(nil)
	var jobs sync.WaitGroup
	jobs.Go(func() { l.Controller.Run(ctx) })
	jobs.Go(func() { limiter.runLoop(ctx, limiter.runPlacementRound) })
	jobs.Go(func() { deputy.runLoop(ctx, deputy.expireTasksAndPurgeShares) })
	jobs.Wait()
}

// Reason returns why a share is not failing over, or why one of its replicas is not leaving its
// node. It returns "" if the share is not waiting or this node is a follower.
func (l *Leader) Reason(id cairn.ShareID) string {
	reason := l.Controller.Reason(id)
	if limiter := l.limiter.Load(); limiter != nil {
		return cmp.Or(reason, limiter.reasons.Get(id).Text)
	}
	return reason
}

// job is a periodic background loop of the Raft leader. The limiter and deputy types embed it.
type job struct {
	failover.Config
	name     string
	watch    *taskWatcher
	signal   chan struct{}
	lastScan time.Time
	lastErr  error // lastErr is the error of the most recent read or proposal in this round whose outcome is unknown.
}

func (l *Leader) newJob(name string, w *taskWatcher) job {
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

func (j *job) runLoop(ctx context.Context, round func(context.Context)) {
	defer func() { j.Observe()(nil) }() // Clear any reported failure when leadership ends.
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
		j.lastErr = nil
		round(ctx)
		if j.lastErr != nil && ctx.Err() == nil {
			j.Logger.Warn(j.name+": read or proposal has an unknown outcome; retrying", "error", j.lastErr)
		}
		done(j.lastErr)
	}
}

// startScanIntervalIfDue reports whether scanInterval has passed since the last scan, and if so
// restarts the interval.
func (j *job) startScanIntervalIfDue() bool {
	if time.Since(j.lastScan) < scanInterval {
		return false
	}
	j.lastScan = time.Now()
	return true
}

// readView returns a linearizable view, which includes earlier proposals whose responses were lost.
// It returns nil if the read fails.
func (j *job) readView(ctx context.Context) *fsm.View {
	ctx, cancel := context.WithTimeout(ctx, j.Timing.Call)
	defer cancel()
	view, err := j.Viewer.ReadView(ctx)
	if err != nil {
		j.lastErr = err
		return nil
	}
	return view
}

// propose proposes a command. It returns the state machine's rejection, or err if the outcome is
// unknown. The commands need no idempotency token, because the state machine rejects duplicates.
func (j *job) propose(ctx context.Context, c fsm.Command) (rejected, err error) {
	ctx, cancel := context.WithTimeout(ctx, j.Timing.Call)
	defer cancel()
	meta := fsm.Meta{At: time.Now().UnixNano(), Actor: "cluster"}
	if _, isAddition := c.(*fsm.AddReplica); isAddition {
		meta.Task = cairn.TaskID(newID()) // The task holds the copy's slot, and shows its progress.
	}
	result, err := j.Applier.Apply(ctx, meta, c)
	if err != nil {
		j.lastErr = err
	}
	return result.Err, err
}

func (j *job) newSharePlanInput(runner share.Runner) share.Input {
	return share.Input{Runner: runner, Now: time.Now(), NewID: newID, Timeout: j.Timing.Promotion}
}

// proposePlannedSteps plans a share and proposes the resulting steps. It must not be used for steps
// that have a cluster-wide concurrency limit.
func (j *job) proposePlannedSteps(ctx context.Context, view *fsm.View, id cairn.ShareID, in share.Input) error {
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
