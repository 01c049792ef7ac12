package barrier

import (
	"context"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Storage gives a barrier access to the replicas of one node.
type Storage interface {
	// Enter locks the replicas, and returns once no other operation can change their data or their
	// exports. The lock is held until ctx is cancelled.
	Enter(ctx context.Context, cuts []drivers.SnapshotRequest) (Session, error)
}

// Session is exclusive access to the locked replicas of one node.
type Session interface {
	// Hold quiesces writes. It returns once the node has stopped acknowledging changes to the
	// replicas. Writes resume at the latest when ctx is cancelled. If the node is the only
	// participant (alone) and can take all snapshots atomically, it need not quiesce anything.
	Hold(ctx context.Context, alone bool) error
	// Cut takes the snapshots of all locked replicas.
	Cut(ctx context.Context) error
	// Release resumes writes. An error means that writes may have resumed earlier.
	Release(ctx context.Context) error
	// Confirm returns nil if the replicas were still the active ones at the time of the call, so
	// that no other node can have accepted writes.
	Confirm(ctx context.Context) error
}

// localParticipant runs the steps of one barrier on this node. The steps are called sequentially.
type localParticipant struct {
	ctx           context.Context // Context of the entire barrier.
	abort         context.CancelCauseFunc
	storage       Storage
	session       Session
	quiesceCtx    context.Context // quiesceCtx is done when client writes resume. Calling cancelQuiesce cancels it.
	cancelQuiesce context.CancelFunc
	stopAbort     func() bool // Stops the callback that aborts the barrier when quiesceCtx is done.
	quiescedAt    time.Time
}

// newLocalParticipant returns a participant for one barrier. The participant aborts by itself after
// a timeout, because a coordinator that loses power never cancels the call.
func newLocalParticipant(ctx context.Context, storage Storage, timeoutScale int) *localParticipant {
	p := &localParticipant{storage: storage}
	p.ctx, p.abort = context.WithCancelCause(ctx)
	watchdog := time.AfterFunc(3*stepTimeout*time.Duration(max(1, timeoutScale)), func() { p.abort(fmt.Errorf("the coordinator stopped responding: %w", cairn.ErrTimeout)) })
	context.AfterFunc(p.ctx, func() { watchdog.Stop() })
	return p
}

func (p *localParticipant) lockReplicas(cuts []drivers.SnapshotRequest) (err error) {
	if p.session != nil || len(cuts) == 0 {
		return errStepOrder
	}
	p.session, err = p.storage.Enter(p.ctx, cuts)
	return err
}

// errStepOrder means that the peer did not follow the order of the barrier's steps.
var errStepOrder = fmt.Errorf("barrier: steps are out of order; want enter, hold, cut, release: %w", cairn.ErrInvalid)

func (p *localParticipant) quiesceWrites(limit time.Duration, alone bool) error {
	if p.session == nil || p.quiesceCtx != nil || limit <= 0 {
		return errStepOrder
	}
	p.quiescedAt = time.Now()
	errTimeout := fmt.Errorf("the snapshots were not complete within the %s for which writes can be quiesced: %w", limit, cairn.ErrTimeout)
	p.quiesceCtx, p.cancelQuiesce = context.WithTimeoutCause(p.ctx, limit, errTimeout)
	p.stopAbort = context.AfterFunc(p.quiesceCtx, func() { p.abort(context.Cause(p.quiesceCtx)) })
	return p.rootCause(p.session.Hold(p.quiesceCtx, alone))
}

func (p *localParticipant) takeSnapshots() error {
	if p.quiesceCtx == nil {
		return errStepOrder
	}
	return p.rootCause(p.session.Cut(p.quiesceCtx))
}

// rootCause returns the real cause of a step's error. If writes have already resumed, err is only a
// consequence, so rootCause returns the reason why they resumed.
func (p *localParticipant) rootCause(err error) error {
	if err != nil && p.quiesceCtx.Err() != nil {
		return context.Cause(p.quiesceCtx)
	}
	return err
}

// resumeWrites resumes client writes. It fails if the quiesce deadline has already passed, so
// success guarantees that writes were paused continuously since quiesceWrites returned.
func (p *localParticipant) resumeWrites() (time.Duration, error) {
	if p.quiesceCtx == nil {
		return 0, errStepOrder
	}
	defer p.cancelQuiesce()
	if p.quiesceCtx.Err() != nil || !p.stopAbort() {
		return 0, context.Cause(p.quiesceCtx)
	}
	err := p.session.Release(p.quiesceCtx)
	held := time.Since(p.quiescedAt)
	if err != nil {
		return held, err
	}
	return held, p.session.Confirm(p.ctx)
}
