package replica

import (
	"context"
	"errors"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
)

// attempt reconciles one replica with the desired state in one view. It runs the
// observe-plan-perform loop and dispatches each step to the responsible component.
type attempt struct {
	*subject
	// confirmView returns nil if a linearizable read shows that the attempt's view is current.
	confirmView func(context.Context) error
	results     *stepResults
	publisher   *publisher
	mutator     mutator
	replication strategy
}

func (a *attempt) convergeAndReport(ctx context.Context) (actors.Outcome, error) {
	if err := a.runStepsUntilConverged(ctx); err != nil {
		return actors.Outcome{}, err
	}
	a.replication.reportReplicationHealth(ctx)
	r := reporter{a.subject, a.results, a.publisher, a.replication}
	if err := r.proposeStatusReport(ctx); err != nil {
		return actors.Outcome{}, err
	}
	if err := r.firstError(); err != nil {
		if len(a.want.Standbys) > 0 {
			// A lasting fault, such as a missing snapshot, must not delay the sync points.
			return actors.Outcome{Again: a.want.Interval}, err
		}
		return actors.Outcome{}, err
	}
	again, err := a.replication.finishAttempt(ctx)
	// A replica that is being removed needs no periodic recheck.
	if err != nil || a.want.Replica.Want.Presence != cairn.Present {
		return actors.Outcome{}, err
	}
	return actors.Outcome{Again: min(a.cfg.Recheck, again)}, nil
}

// runStepsUntilConverged repeatedly observes the replica, plans, and performs the first step that
// has not run yet, until none is left. A failed step does not block the other steps. If it returns
// an error, the attempt ends without a report.
func (a *attempt) runStepsUntilConverged(ctx context.Context) error {
	for range maxSteps {
		if a.have, a.observeErr = a.observeReplica(ctx); a.observeErr != nil {
			return shutdownError(ctx)
		}
		if a.isFrozenForRecovery() {
			a.results.blocked = a.have.checkReplicaNotLost(a.want)
			return nil
		}
		next, err := a.planNextSteps(ctx)
		if err != nil {
			return err
		}
		a.results.blocked = next.blocked
		step, ok := a.results.nextStep(next.steps)
		if !ok {
			a.results.markNoEffectStepsFailed(next.steps)
			return nil
		}
		if step.Op.changesData() {
			if err := a.confirmView(ctx); err != nil {
				return err
			}
		}
		actors.SetStep(ctx, step.String())
		// failpoint: before(step.Op) create clone adopt resize revert snapshot delete_snapshot export unexport delete release create_a_sync_point pull prune_sync_points check_snapshot prepare_to_take_over_from seal unseal
		err = a.performStep(ctx, step)
		// failpoint: after(step.Op) create clone adopt resize revert snapshot delete_snapshot export unexport delete release create_a_sync_point pull prune_sync_points check_snapshot prepare_to_take_over_from seal unseal
		switch {
		case errors.Is(err, cairn.ErrStale):
			return fmt.Errorf("%s: %w", step, err)
		case err != nil && shutdownError(ctx) != nil:
			return shutdownError(ctx)
		case err != nil:
			a.results.failed[step.key()] = fmt.Errorf("%s: %w", step, err)
		}
		a.results.done[step.key()] = step
	}
	return fmt.Errorf("not done after %d steps", maxSteps)
}

func (a *attempt) planNextSteps(ctx context.Context) (decision, error) {
	if err := a.checkRecordedKey(); errors.Is(err, cairn.ErrStale) {
		return decision{}, err
	} else if err != nil {
		return decision{steps: planUnexportAll(a.have), blocked: err}, nil
	}
	if a.isUnverifiedClone(a.results) {
		return decision{steps: []Step{{Op: opVerifyClone}}}, nil
	}
	return a.replication.planNextSteps(ctx)
}

func (a *attempt) observeReplica(ctx context.Context) (*observation, error) {
	ctx, cancel := context.WithTimeout(ctx, a.cfg.StepTimeout)
	defer cancel()
	have, err := a.observeStorage(ctx)
	if err != nil {
		return nil, err
	}
	have.HasResizeFailed = a.results.hasFailed(OpResize)
	if err := a.replication.observeReplication(ctx, have); err != nil {
		return nil, err
	}
	return have, nil
}

// performStep executes one step. Transfers get no deadline, because their stream fails when it
// stalls.
func (a *attempt) performStep(ctx context.Context, s Step) error {
	if s.Op != OpPull && s.Op != OpCopy {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, a.stepTimeout(s.Op))
		defer cancel()
	}
	if handled, err := a.replication.performStep(ctx, s); handled || err != nil {
		return err
	}
	switch s.Op {
	case OpExport, OpUnexport:
		return a.publisher.applyExportStep(ctx, s)
	case OpCopy:
		return copier{a.subject}.copySnapshot(ctx)
	case opVerifyClone:
		return a.verifyClone(ctx)
	case OpPart:
		return copier{a.subject}.detachFromSource(ctx, a.pool())
	case OpSnapshot, OpResize:
		return a.mutator.applyPoolStepQuiesced(ctx, s)
	}
	return a.mutator.applyPoolStep(ctx, s)
}

// shutdownError returns an error if the runtime has cancelled the pass. That error is not a fault
// of the replica.
func shutdownError(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("reconcile cancelled: %w", err)
	}
	return nil
}
