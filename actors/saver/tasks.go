package saver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/fsm"
)

// Job is one copy between a share's active replica and a repository.
type Job struct {
	Task       cairn.TaskID // "" if the copy has no task
	Share      *cairn.Share
	Repository string
	Backup     string                  // the backup to restore
	Planned    bool                    // the backup belongs to the share's plan
	Progress   func(done, total int64) // bytes; may be nil
}

// Copier moves data between this node's replicas and repositories.
type Copier interface {
	// Save creates a backup, which is in the repository only once it is complete.
	Save(ctx context.Context, job Job) (cairn.BackupResult, error)
	// Recover removes the locks that an interrupted Save has left, and returns the backup of the
	// job's task. The result has no ID if there is none.
	Recover(ctx context.Context, job Job) (cairn.BackupResult, error)
	// Restore writes a backup into an empty replica, and returns when the data is durable.
	Restore(ctx context.Context, job Job) (warnings []string, err error)
	// Made and Remove are those of Store.
	Made(ctx context.Context, repository string, share cairn.ShareID) ([]Backup, error)
	Remove(ctx context.Context, repository string, made []Backup) error
}

// MaxDuration bounds one attempt of a backup or restore.
const MaxDuration = 7 * 24 * time.Hour

// maxPlanned is how many scheduled backups a node runs concurrently. Many are due at midnight.
const maxPlanned = 2

// Workers runs the backups and restores of a share actor.
type Workers struct {
	shares  *share.Actor
	copier  Copier
	observe func(cairn.ShareID) (done func(error))
	// Semaphores for scheduled backups. With one for both, a queue of tasks would delay every listing.
	listings, backups chan struct{}

	planned  sync.Map // plannedRun by cairn.ShareID
	progress sync.Map // [2]int64 by cairn.TaskID
}

// Register adds the workers for backups and restores to a share actor. observe is called when a
// scheduled run starts, and its result with the run's error. It may be nil.
func Register(shares *share.Actor, copier Copier, observe func(cairn.ShareID) (done func(error))) *Workers {
	if observe == nil {
		observe = func(cairn.ShareID) func(error) { return func(error) {} }
	}
	w := &Workers{shares: shares, copier: copier, observe: observe, listings: make(chan struct{}, maxPlanned), backups: make(chan struct{}, maxPlanned)}
	if shares.Workers == nil {
		shares.Workers = make(map[share.Action]share.Worker)
	}
	shares.Workers[share.ScheduledBackup] = w.followPlan
	shares.Workers[share.Backup] = w.backUp
	shares.Workers[share.Restore] = w.restore
	return w
}

// Progress calls report for each task that is copying data on this node. A total of 0 is unknown.
func (w *Workers) Progress(report func(task cairn.TaskID, done, total int64)) {
	for task, found := range w.progress.Range {
		bytes := found.([2]int64)
		report(task.(cairn.TaskID), bytes[0], bytes[1])
	}
}

func (w *Workers) newJob(s *cairn.Share, task *cairn.Task) Job {
	return Job{
		Task: task.ID, Share: s, Repository: task.Repository, Backup: task.Backup, Planned: task.Planned,
		Progress: func(done, total int64) { w.progress.Store(task.ID, [2]int64{done, total}) },
	}
}

// backUp runs one attempt of a backup task.
func (w *Workers) backUp(ctx context.Context, view *fsm.View, s *cairn.Share, step share.Step) (actors.Outcome, error) {
	task := view.TaskByID(step.Task)
	defer w.progress.Delete(task.ID)
	done := func(error) {}
	if task.Planned {
		w.notePlanned(s.ID, task.ID)
		done = w.observe(s.ID)
		select {
		case w.backups <- struct{}{}:
			defer func() { <-w.backups }()
		case <-ctx.Done():
			return actors.Outcome{}, ctx.Err()
		}
	}
	job, end := w.newJob(s, task), &fsm.EndAttempt{Node: w.shares.Node, Task: task.ID, Attempt: task.Attempts}
	var err error
	if task.Attempts > 0 { // the previous attempt may have finished without its report
		end.Saved, err = w.copier.Recover(ctx, job)
	}
	isNew := end.Saved.ID == "" && err == nil
	switch {
	case isNew && task.Attempts >= fsm.MaxAttempts:
		err = errInterrupted
	case isNew:
		if end.Attempt, err = w.startAttempt(ctx, task); err != nil {
			return actors.Outcome{}, err
		}
		end.Saved, err = w.copier.Save(ctx, job)
	}
	switch {
	case err != nil && ctx.Err() != nil: // cancelled, or the server stops
		return actors.Outcome{}, err
	case isNew && isTransient(err) && end.Attempt < fsm.MaxAttempts:
		done(err)
		return actors.Outcome{}, err
	}
	done(err)
	end.Fault = cairn.FaultOf(err)
	if err := w.propose(ctx, end); err != nil {
		return actors.Outcome{}, errors.Join(err, w.removeDuplicate(ctx, job, end.Saved))
	}
	return actors.Outcome{}, nil
}

// removeDuplicate deletes a backup if its task has succeeded with another one. That happens when a
// partitioned node finishes its attempt after a failover.
func (w *Workers) removeDuplicate(ctx context.Context, job Job, saved cairn.BackupResult) error {
	task := w.shares.Viewer.View().TaskByID(job.Task)
	if saved.ID == "" || task == nil || task.State != cairn.TaskSucceeded || task.Result == saved.ID {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Hour)
	defer cancel()
	return w.copier.Remove(ctx, job.Repository, []Backup{{ID: saved.ID, At: saved.At}})
}

// restore runs one attempt of a restore task.
func (w *Workers) restore(ctx context.Context, view *fsm.View, s *cairn.Share, step share.Step) (actors.Outcome, error) {
	task := view.TaskByID(step.Task)
	defer w.progress.Delete(task.ID)
	end := &fsm.EndAttempt{Node: w.shares.Node, Task: task.ID, Attempt: task.Attempts}
	err := errInterrupted // an attempt that is still on record has left partial data
	if task.Step == fsm.RestoreReady {
		if end.Attempt, err = w.startAttempt(ctx, task); err != nil {
			return actors.Outcome{}, err
		}
		var warnings []string
		if warnings, err = w.copier.Restore(ctx, w.newJob(s, task)); err != nil && ctx.Err() != nil {
			return actors.Outcome{}, err
		}
		end.Warnings = strings.ToValidUTF8(strings.Join(warnings, "\n"), "?")
	}
	end.Fault, end.Retry = cairn.FaultOf(err), isTransient(err)
	err = w.propose(ctx, end)
	// failpoint: ended-restore-attempt
	return actors.Outcome{}, err
}

var errInterrupted = fmt.Errorf("was interrupted %d times; check the log of its node: %w", fsm.MaxAttempts, cairn.ErrStale)

// isTransient reports whether another attempt may succeed without an operator.
func isTransient(err error) bool {
	return errors.Is(err, cairn.ErrStale) || errors.Is(err, cairn.ErrBusy) || isUndecided(err)
}

func isUndecided(err error) bool {
	return errors.Is(err, cairn.ErrUnavailable) || errors.Is(err, cairn.ErrUnknownOutcome) || errors.Is(err, cairn.ErrTimeout) || errors.Is(err, context.DeadlineExceeded)
}

// startAttempt records an attempt before it has any effect, and returns its number.
func (w *Workers) startAttempt(ctx context.Context, task *cairn.Task) (int64, error) {
	// failpoint: starting-attempt
	err := w.propose(ctx, &fsm.StartAttempt{Node: w.shares.Node, Task: task.ID, Attempt: task.Attempts + 1})
	// failpoint: started-attempt
	return task.Attempts + 1, err
}

// propose repeats a command until the cluster has decided it, so that an election does not discard
// hours of copying.
func (w *Workers) propose(ctx context.Context, c fsm.Command) error {
	scale := time.Duration(max(1, w.shares.Patience))
	for {
		call, cancel := context.WithTimeout(ctx, scale*lookTimeout)
		result, err := w.shares.Applier.Apply(call, fsm.Meta{At: w.shares.Now().UnixNano(), Actor: "node/" + string(w.shares.Node)}, c)
		cancel()
		if !isUndecided(err) {
			return cmp.Or(err, result.Err)
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(scale * time.Second):
		}
	}
}
