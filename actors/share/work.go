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

// The actions of long steps.
const (
	// ScheduledBackup follows the share's backup plan. Only the repository knows when the last
	// backup was created, so the worker decides whether one is due.
	ScheduledBackup Action = "scheduled backup"
	Backup          Action = "backup"
	Restore         Action = "restore"
)

// ErrInterrupted is the cause of a Worker's context when its step is no longer in the plan.
var ErrInterrupted = errors.New("its task has ended, or the share has left this node")

// Worker runs a long step and reports the result to the state machine. It must be idempotent: after
// an error or a crash, it runs again for as long as the step is in the plan. view is linearizable.
type Worker func(ctx context.Context, view *fsm.View, share *cairn.Share, step Step) (actors.Outcome, error)

// RunActor returns a Worker that runs one pass of an actor for the share.
func RunActor(actor actors.Actor) Worker {
	return func(ctx context.Context, _ *fsm.View, share *cairn.Share, _ Step) (actors.Outcome, error) {
		return actor.Reconcile(ctx, string(share.ID))
	}
}

// longSteps returns the long steps for the node of the active replica. They depend on rows only,
// so that a change of rows is enough to start or interrupt them.
func longSteps(view *fsm.View, share *cairn.Share) (steps []Step) {
	steps = importSteps(view, share)
	if task := view.Task(share.ID); task.Running() && task.Kind == cairn.TaskRestore && (task.Step == fsm.RestoreReady || task.Step == fsm.RestoreCopying) {
		steps = append(steps, Step{Action: Restore, Task: task.ID})
	}
	// Until a revert or a takeover is complete, the replica does not have the share's data.
	if view.Replica(share.Active).Want.Revert == "" {
		for _, task := range view.BackupsOf(share.ID) {
			steps = append(steps, Step{Action: Backup, Task: task.ID})
		}
	}
	if isLive(share) && share.Backups != (cairn.BackupPlan{}) {
		steps = append(steps, Step{Action: ScheduledBackup})
	}
	return steps
}

// work is a long step that is running.
type work struct {
	step   Step
	cancel context.CancelCauseFunc
}

// Work returns the actor for KindWork.
func (a *Actor) Work() actors.Actor { return workActor{a} }

type workActor struct{ *Actor }

// Reconcile runs the long steps of the share's plan, one after the other.
func (a workActor) Reconcile(ctx context.Context, id string) (outcome actors.Outcome, err error) {
	for _, step := range a.plan(a.Viewer.View(), id).Long {
		next, failed := a.runLong(ctx, cairn.ShareID(id), step)
		outcome = actors.Outcome{Again: Sooner(outcome.Again, next.Again), Blocked: cmp.Or(outcome.Blocked, next.Blocked)}
		err = errors.Join(err, failed)
	}
	return outcome, err
}

func (a *Actor) runLong(ctx context.Context, id cairn.ShareID, step Step) (actors.Outcome, error) {
	worker := a.Workers[step.Action]
	if worker == nil {
		return actors.Outcome{}, fmt.Errorf("%s: this node has no worker for it: %w", step.Action, cairn.ErrNotSupported)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	a.running.Store(id, &work{step, cancel}) // before the read, so that Interrupt misses no later change
	defer a.running.Delete(id)
	var outcome actors.Outcome
	view, err := a.readView(ctx)
	if err == nil && a.isPlanned(view, id, step) {
		actors.Doing(ctx, string(step.Action))
		outcome, err = worker(ctx, view, view.Share(id), step)
	}
	if errors.Is(context.Cause(ctx), ErrInterrupted) {
		return actors.Outcome{}, nil
	}
	return outcome, err
}

func (a *Actor) isPlanned(view *fsm.View, id cairn.ShareID, step Step) bool {
	share := view.Share(id)
	return isHome(view, share, a.Node) && slices.Contains(longSteps(view, share), step)
}

// Interrupt cancels the running long steps that the changes have removed from their plans. It is an
// observer of the wake dispatcher.
func (a *Actor) Interrupt(view *fsm.View, changes []fsm.Change) {
	check := func(id, running any) bool {
		if w := running.(*work); !a.isPlanned(view, id.(cairn.ShareID), w.step) {
			w.cancel(ErrInterrupted)
		}
		return true
	}
	if changes == nil {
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
