package replica

import (
	"context"
	"errors"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
)

// attempt takes one replica towards what one view wants. It runs the loop and passes each step to
// the part that owns it.
type attempt struct {
	*subject
	confirmed   bool // the view is linearizable
	results     *results
	publisher   *publisher
	mutator     mutator
	replication strategy
}

func (a *attempt) run(ctx context.Context) (actors.Outcome, error) {
	if err := a.work(ctx); err != nil {
		return actors.Outcome{}, err
	}
	a.replication.monitor(ctx)
	r := reporter{a.subject, a.results, a.publisher, a.replication}
	if err := r.report(ctx); err != nil {
		return actors.Outcome{}, err
	}
	if err := r.trouble(); err != nil {
		return actors.Outcome{}, err
	}
	again, err := a.replication.finish(ctx)
	if err != nil || a.want.Replica.Want.Presence != cairn.Present { // a removed row needs no recheck
		return actors.Outcome{}, err
	}
	return actors.Outcome{Again: min(a.cfg.Recheck, again)}, nil
}

// work looks, plans and takes the first step that it has not taken yet, until there is none. A step that failed does not
// keep the others from being taken. The error ends the pass without a report.
func (a *attempt) work(ctx context.Context) error {
	for range maxSteps {
		if a.have, a.looked = a.observe(ctx); a.looked != nil {
			return cancelled(ctx)
		}
		if a.compared() {
			a.results.blocked = a.have.missed(a.want)
			return nil
		}
		next, err := a.replication.decide(ctx)
		if err != nil {
			return err
		}
		a.results.blocked = next.blocked
		step, ok := a.results.next(next.steps)
		if !ok {
			a.results.doubt(next.steps)
			return nil
		}
		if step.Op.changesData() && !a.confirmed {
			return errUnconfirmed
		}
		actors.Doing(ctx, step.String())
		// failpoint: before(step.Op) create clone adopt resize revert snapshot delete_snapshot export unexport delete release create_a_sync_point pull prune_sync_points check_snapshot prepare_to_take_over_from
		err = a.perform(ctx, step)
		// failpoint: after(step.Op) create clone adopt resize revert snapshot delete_snapshot export unexport delete release create_a_sync_point pull prune_sync_points check_snapshot prepare_to_take_over_from
		switch {
		case errors.Is(err, cairn.ErrStale):
			return fmt.Errorf("%s: %w", step, err)
		case err != nil && cancelled(ctx) != nil:
			return cancelled(ctx)
		case err != nil:
			a.results.failed[step.key()] = fmt.Errorf("%s: %w", step, err)
		}
		a.results.done[step.key()] = step
	}
	return fmt.Errorf("not done after %d steps", maxSteps)
}

func (a *attempt) observe(ctx context.Context) (*Have, error) {
	ctx, cancel := context.WithTimeout(ctx, a.cfg.StepTimeout)
	defer cancel()
	have, err := a.look(ctx)
	if err != nil {
		return nil, err
	}
	if err := a.replication.observe(ctx, have); err != nil {
		return nil, err
	}
	return have, nil
}

// perform takes one step. A transfer has no deadline: its stream fails when it makes no progress.
func (a *attempt) perform(ctx context.Context, s Step) error {
	if s.Op != OpPull && s.Op != OpCopy {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, a.deadline(s.Op))
		defer cancel()
	}
	if handled, err := a.replication.perform(ctx, s); handled || err != nil {
		return err
	}
	switch s.Op {
	case OpExport, OpUnexport:
		return a.publisher.serve(ctx, s)
	case OpCopy:
		return copier{a.subject}.copySnapshot(ctx)
	case OpPart:
		return copier{a.subject}.part(ctx, a.pool())
	case OpSnapshot, OpResize:
		return a.mutator.quiesced(ctx, s)
	}
	return a.mutator.change(ctx, s)
}

// cancelled is the error of a pass whose runtime ends: not a fault of the replica.
func cancelled(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("pass ended: %w", err)
	}
	return nil
}
