package share

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/fsm"
)

// KindWork is the kind of actor that runs the long steps of a share. Its passes are separate from
// those of cairn.KindShare, so a backup delays neither scheduled snapshots nor a move.
const KindWork cairn.Kind = "work"

// The actions of long-running steps, which a Worker performs.
const (
	// ScheduledBackup runs the share's backup plan. Only the repository records when the last
	// backup was created, so the worker decides whether a backup is due.
	ScheduledBackup Action = "scheduled backup"
	Backup          Action = "backup"
	Restore         Action = "restore"
	// StopRestore reports that a cancelled restore no longer writes.
	StopRestore Action = "stop restore"
)

// ErrInterrupted is the cancellation cause of a Worker's context when the step is no longer in the
// plan.
var ErrInterrupted = errors.New("its task has ended, or its share or volume has left this node")

// Worker runs a long step and reports the result to the state machine. It must be idempotent,
// because it is rerun after an error or a crash for as long as the step is in the plan. view is
// linearizable.
type Worker func(ctx context.Context, view *fsm.View, share *cairn.Share, step Step) (actors.Outcome, error)

// RunActor returns a Worker that runs one pass of an actor for the share.
func RunActor(actor actors.Actor) Worker {
	return func(ctx context.Context, _ *fsm.View, share *cairn.Share, _ Step) (actors.Outcome, error) {
		return actor.Reconcile(ctx, string(share.ID))
	}
}

// longRunningSteps returns the imports, restores and backups that the active replica's node must
// run. The steps depend only on the replicated state, so a state change is enough to start or
// interrupt them.
func longRunningSteps(view *fsm.View, share *cairn.Share) (steps []Step) {
	steps = importSteps(view, share)
	if task := view.RunningRestore(share.ID); task != nil && (task.Step == fsm.RestoreReady || task.Step == fsm.RestoreCopying) {
		steps = append(steps, Step{Action: Restore, Task: task.ID})
	} else if task != nil && task.Step == fsm.RestoreCancelling {
		// This is another step, so it interrupts the copy and runs when that has returned.
		steps = append(steps, Step{Action: StopRestore, Task: task.ID})
	}
	// Delay backups during a revert or failover, because the replica does not yet hold the share's
	// data.
	if view.Replica(share.Active).Want.Revert == "" {
		for _, task := range view.RunningBackupsOf(share.ID) {
			steps = append(steps, Step{Action: Backup, Task: task.ID})
		}
	}
	if isAvailableAndNotRecycled(share) && view.BackupPlanOf(share) != (cairn.BackupPlan{}) {
		steps = append(steps, Step{Action: ScheduledBackup})
	}
	return steps
}

// runningStep is a long step in progress.
type runningStep struct {
	step   Step
	cancel context.CancelCauseFunc
}

// LongStepActor returns the actor that runs a share's long-running steps, such as backups. Its kind
// is KindWork.
func (a *Actor) LongStepActor() actors.Actor { return longStepActor{a} }

type longStepActor struct{ *Actor }

// Reconcile runs the long-running steps of the share's plan, such as backups, one after another.
func (a longStepActor) Reconcile(ctx context.Context, id string) (outcome actors.Outcome, err error) {
	for _, step := range a.planShare(a.Viewer.View(), id).Long {
		next, failed := a.runLongRunningStep(ctx, cairn.ShareID(id), step)
		outcome = actors.Outcome{Again: MinDelay(outcome.Again, next.Again), Blocked: cmp.Or(outcome.Blocked, next.Blocked)}
		err = errors.Join(err, failed)
	}
	return outcome, err
}

func (a *Actor) runLongRunningStep(ctx context.Context, id cairn.ShareID, step Step) (actors.Outcome, error) {
	worker := a.Workers[step.Action]
	if worker == nil {
		return actors.Outcome{}, fmt.Errorf("%s: this node has no worker for it: %w", step.Action, cairn.ErrNotSupported)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	// Register the step before reading the view, so that Interrupt sees every later change.
	a.running.Store(id, &runningStep{step, cancel})
	defer a.running.Delete(id)
	var outcome actors.Outcome
	view, err := a.readView(ctx)
	if err == nil && a.isStepPlanned(view, id, step) {
		actors.SetStep(ctx, string(step.Action))
		outcome, err = worker(ctx, view, view.Share(id), step)
	}
	if errors.Is(context.Cause(ctx), ErrInterrupted) {
		return actors.Outcome{}, nil
	}
	return outcome, err
}

func (a *Actor) isStepPlanned(view *fsm.View, id cairn.ShareID, step Step) bool {
	share := view.Share(id)
	return isActiveOn(view, share, a.Node) && slices.Contains(longRunningSteps(view, share), step)
}

// Interrupt cancels each running long step that the changes have removed from its share's plan.
// Register it as an observer of the wake dispatcher.
func (a *Actor) Interrupt(view *fsm.View, changes []fsm.Change) {
	check := func(id, running any) bool {
		if w := running.(*runningStep); !a.isStepPlanned(view, id.(cairn.ShareID), w.step) {
			w.cancel(ErrInterrupted)
		}
		return true
	}
	mayChangeInheritedPlan := func(c fsm.Change) bool { return c.Table == fsm.TableTypes || c.Table == fsm.TableProjects }
	if changes == nil || slices.ContainsFunc(changes, mayChangeInheritedPlan) {
		a.running.Range(check)
		return
	}
	for _, change := range changes {
		id := cairn.ShareID(change.Key)
		if change.Table == fsm.TableRunningTasks {
			if task := view.TaskByID(cairn.TaskID(change.Key)); task != nil {
				id = task.Share
			}
		}
		if running, ok := a.running.Load(id); ok {
			check(id, running)
		}
	}
}
