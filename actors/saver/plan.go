package saver

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/fsm"
)

// The pause after a failed scheduled backup grows with the time since the first failure.
const (
	minRetry = 2 * time.Second
	maxRetry = time.Minute
)

// plannedRun is the newest scheduled backup of a share that is not known to have succeeded.
type plannedRun struct {
	task  cairn.TaskID
	since time.Time // when the first one of those started
}

func (w *Workers) notePlanned(share cairn.ShareID, task cairn.TaskID) {
	run := plannedRun{task, w.shares.Now()}
	if old, ok := w.planned.Load(share); ok {
		run.since = old.(plannedRun).since
	}
	w.planned.Store(share, run)
}

// followPlan starts a backup task if the share's plan has one due, and deletes expired backups.
func (w *Workers) followPlan(ctx context.Context, view *fsm.View, s *cairn.Share, _ share.Step) (actors.Outcome, error) {
	if len(view.BackupsOf(s.ID)) > 0 || view.CheckLocks(s.ID, cairn.TaskBackup) != nil {
		return actors.Outcome{Again: maxRetry}, nil
	}
	store := &planStore{Workers: w, Copier: w.copier, view: view}
	actor := &Actor{Node: w.shares.Node, Viewer: w.shares.Viewer, Store: store, Now: w.shares.Now, Turns: w.listings, Patience: w.shares.Patience}
	done := w.observe(s.ID)
	found, _ := w.planned.Load(s.ID)
	run, _ := found.(plannedRun)
	switch last := view.TaskByID(run.task); {
	case last == nil || last.State == cairn.TaskSucceeded || last.Repository != s.Backups.Repository:
		w.planned.Delete(s.ID)
	case last.State == cairn.TaskCancelled:
		actor.skipped = last.StartedAt
	default:
		failed := time.Unix(0, last.EndedAt)
		if wait := failed.Add(min(max(failed.Sub(run.since), minRetry), maxRetry)).Sub(w.shares.Now()); wait > 0 {
			failure := last.Fault.Err()
			done(failure)
			return actors.Outcome{Again: wait, Blocked: failure}, nil
		}
	}
	outcome, err := actor.Reconcile(ctx, string(s.ID))
	if !store.hasStarted { // else the task reports how the run ends
		done(cmp.Or(err, outcome.Blocked))
	}
	return outcome, err
}

// planStore is the Store of one pass of followPlan.
type planStore struct {
	*Workers
	Copier
	view       *fsm.View
	hasStarted bool
}

// Make implements Store. While a node does not know backup tasks, it creates the backup itself.
func (p *planStore) Make(ctx context.Context, repository string, id cairn.ShareID) error {
	start := &fsm.StartBackup{Node: p.shares.Node, Share: id, Task: cairn.TaskID(p.shares.NewID()), Repository: repository}
	if p.view.CommandVersion() < fsm.Version(start) {
		_, err := p.Save(ctx, Job{Share: p.view.Share(id), Repository: repository, Planned: true})
		return err
	}
	p.notePlanned(id, start.Task)
	err := p.propose(ctx, start)
	if errors.Is(err, cairn.ErrBusy) { // the next pass tries again
		return nil
	}
	p.hasStarted = err == nil
	return err
}
