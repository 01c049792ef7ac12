package mirror

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/block/changes"
)

// idlePlanTimeouts is longer than a slow step of another replica and the pause that follows it.
const idlePlanTimeouts = 150

// scrubState is what a replica retains between the steps of a scrub.
type scrubState struct {
	written writtenUnits
	extra   *rate.Limiter

	// using guards the plan, whose snapshots stay open because some pools run tools to open one.
	using semaphore
	plan  *snapshotPlan
	idle  *time.Timer

	mu        sync.Mutex
	spec      SnapshotScrub // of the newest step
	interrupt context.CancelFunc
}

func newScrubState() *scrubState {
	return &scrubState{extra: rate.NewLimiter(0, 0), using: newSemaphore(), interrupt: func() {}}
}

// scrubRequest is the JSON in kindScrubHash and kindScrubSnapshot. Release 0.4.0 ignores what it does
// not know.
type scrubRequest struct {
	SnapshotScrub
	ExtraRate int64 `json:",omitempty"`
	// ReadsHoles makes a pool that hides its holes read all of a step of the live volume.
	ReadsHoles bool `json:",omitempty"`
	// IsSumsOnly asks for the digests of a snapshot's stored sums.
	IsSumsOnly bool `json:",omitempty"`
}

// SetScrubRate lets scrubs read some bytes per second in addition to those of Config.PaceScrub, on the
// replicas that allow it.
func (p *Primary) SetScrubRate(extra int64) { p.scrubRate.Store(extra) }

func (s *scrub) encode(request scrubRequest) []byte {
	request.ExtraRate = s.p.scrubRate.Load()
	text, _ := json.Marshal(request) // It has only plain fields.
	return text
}

func (r *Replica) paceScrub(ctx context.Context, request *scrubRequest, bytes int64) error {
	if extra := r.scrubbing.extra; r.cfg.CanRaiseScrubRate && request.ExtraRate > 0 {
		extra.SetLimit(rate.Limit(request.ExtraRate))
		extra.SetBurst(int(min(request.ExtraRate, 1<<30)) + ScrubStepSize)
		if extra.AllowN(time.Now(), int(bytes)) {
			return nil
		}
	}
	if r.cfg.PaceScrub == nil || bytes == 0 {
		return nil
	}
	return r.cfg.PaceScrub(ctx, int(bytes))
}

// withPlan runs a step on a snapshot. The end of a session leaves the plan open, so no failover waits for
// the pool's tools.
func (r *Replica) withPlan(ctx context.Context, spec SnapshotScrub, step func(context.Context, *snapshotPlan) (isLast bool, err error)) (err error) {
	s := r.scrubbing
	select {
	case s.using <- struct{}{}:
		defer s.using.unlock()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if s.plan != nil && s.plan.spec != spec {
		r.closePlan()
	}
	stepCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	s.mu.Lock()
	s.spec, s.interrupt = spec, cancel
	s.mu.Unlock()
	if s.plan == nil {
		if err := r.openPlan(stepCtx, spec); err != nil {
			return err
		}
	}
	s.idle.Stop()
	isLast, err := step(stepCtx, s.plan)
	switch {
	case ctx.Err() != nil:
		s.plan.spec = SnapshotScrub{} // The interruption may have made sums uncertain.
		s.idle.Reset(0)
	case isLast, err != nil, stepCtx.Err() != nil, r.isBeingDeleted(spec.ID):
		r.closePlan()
	default:
		s.idle.Reset(idlePlanTimeouts * r.cfg.Timeout)
	}
	if stepCtx.Err() != nil { // Reads that it has ended look like damage.
		return context.Cause(stepCtx)
	}
	return err
}

func (r *Replica) isBeingDeleted(id cairn.SnapshotID) bool {
	return r.cfg.IsDeleted != nil && r.cfg.IsDeleted(id)
}

func (r *Replica) openPlan(ctx context.Context, spec SnapshotScrub) (err error) {
	s, plan := r.scrubbing, &snapshotPlan{spec: spec, step: r.cfg.scrubStep}
	if plan.from, err = r.salvageSnapshot(ctx, spec.ID); err != nil {
		return err
	}
	if spec.Base != "" && !r.isBeingDeleted(spec.Base) {
		plan.base, _ = r.openSource(ctx, spec.Base) // Without it, more is read.
	}
	if plan.base != nil {
		plan.shared = changes.LastShared(plan.from.Changes(), plan.base.Changes())
	}
	s.plan, s.idle = plan, time.AfterFunc(idlePlanTimeouts*r.cfg.Timeout, func() {
		defer s.using.lock()()
		if s.plan == plan {
			r.closePlan()
		}
	})
	return nil
}

// closePlan requires scrubState.using.
func (r *Replica) closePlan() {
	s := r.scrubbing
	if s.plan == nil {
		return
	}
	s.idle.Stop()
	err := s.plan.from.Close()
	if s.plan.base != nil {
		err = errors.Join(err, s.plan.base.Close())
	}
	if s.plan = nil; err != nil {
		r.cfg.Logger.Warn("mirror: cannot close a scrubbed snapshot", "error", err)
	}
}

// ReleaseSnapshot interrupts a step of a scrub that uses a snapshot, and closes that, so that the pool can
// delete it. An empty ID stands for all snapshots.
func (r *Replica) ReleaseSnapshot(ctx context.Context, id cairn.SnapshotID) error {
	s := r.scrubbing
	s.mu.Lock()
	spec, interrupt := s.spec, s.interrupt
	s.mu.Unlock()
	if spec.ID == "" || id != "" && id != spec.ID && id != spec.Base {
		return nil
	}
	interrupt()
	select {
	case s.using <- struct{}{}:
		defer s.using.unlock()
		r.closePlan()
		return nil
	case <-ctx.Done():
		return fmt.Errorf("snapshot %s: a scrub waits for the disk: %w", spec.ID, cairn.ErrTimeout)
	}
}
