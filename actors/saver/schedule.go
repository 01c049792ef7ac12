package saver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/schedule"
)

// The bounds of the retry delay after a failed scheduled backup. The delay grows with the time
// since the first failure.
const (
	minRetry = 2 * time.Second
	maxRetry = time.Minute
)

const (
	// firstBackupTime is how long a new share may lack a backup while its first one is created.
	firstBackupTime = time.Hour
	// recheckInterval is the pause after Workers.CheckBackups has failed.
	recheckInterval = 5 * time.Minute
)

// scheduledRun is a share's most recent scheduled backup that is not known to have succeeded.
type scheduledRun struct {
	task  cairn.TaskID
	since time.Time // since is when the current series of unsuccessful backup attempts began.
}

func (w *Workers) recordScheduledRun(share cairn.ShareID, task cairn.TaskID) {
	run := scheduledRun{task, w.shares.Now()}
	if old, ok := w.scheduledRuns.Load(share); ok {
		run.since = old.(scheduledRun).since
	}
	w.scheduledRuns.Store(share, run)
}

// runBackupSchedule starts a backup task if the share's backup plan has one due, and deletes
// expired backups.
func (w *Workers) runBackupSchedule(ctx context.Context, view *fsm.View, s *cairn.Share, _ share.Step) (actors.Outcome, error) {
	if len(view.RunningBackupsOf(s.ID)) > 0 || view.CheckLocks(s.ID, cairn.TaskBackup) != nil || view.IsRestoreUnconfirmed() {
		return actors.Outcome{Again: maxRetry}, nil
	}
	store := &taskStore{Workers: w, Copier: w.copier, view: view}
	actor := &Actor{Node: w.shares.Node, Viewer: w.shares.Viewer, Store: store, Now: w.shares.Now, Turns: w.listings, Patience: w.shares.Patience}
	done := w.observe(s.ID)
	found, _ := w.scheduledRuns.Load(s.ID)
	run, _ := found.(scheduledRun)
	switch last := view.TaskByID(run.task); {
	case last == nil || last.State == cairn.TaskSucceeded || last.Repository != view.BackupPlanOf(s).Repository:
		w.scheduledRuns.Delete(s.ID)
	case schedule.IsFuture(last.EndedAt, w.shares.Now()): // The clock has gone back, so do not wait.
	case last.State == cairn.TaskCancelled:
		actor.cancelledAt = last.StartedAt
	default:
		failed := time.Unix(0, last.EndedAt)
		if wait := failed.Add(min(max(failed.Sub(run.since), minRetry), maxRetry)).Sub(w.shares.Now()); wait > 0 {
			failure := last.Fault.Err()
			done(failure)
			return actors.Outcome{Again: wait, Blocked: failure}, nil
		}
	}
	outcome, err := actor.Reconcile(ctx, string(s.ID))
	// Report the scheduled run's result here only if it started no backup task. A task reports its
	// own result.
	if !store.hasStarted {
		done(cmp.Or(err, outcome.Blocked))
	}
	if store.hasListed && w.CheckBackups != nil {
		isFirstPending := store.hasStarted && w.shares.Now().Sub(time.Unix(0, s.CreatedAt)) < firstBackupTime
		var lack error
		counted, repository := countedBackups(store.listed, s.Project, w.shares.Now()), view.BackupPlanOf(s).Repository
		if len(counted) > 0 {
			lack = checkNewestIsComplete(counted, repository)
		} else if !isFirstPending {
			lack = fmt.Errorf("repository %s has no restorable backup by its schedule", repository)
		}
		if w.CheckBackups(ctx, view, s, lack) != nil {
			outcome.Again = share.MinDelay(outcome.Again, recheckInterval)
		}
	}
	return outcome, err
}

func checkNewestIsComplete(backups []Backup, repository string) error {
	newest := slices.MaxFunc(backups, func(a, b Backup) int { return cmp.Compare(a.At, b.At) })
	if newest.Omitted == "" {
		return nil
	}
	// The support bundle omits what follows the repository's name, and so the names of files.
	return fmt.Errorf("its newest scheduled backup %s in repository %s: is incomplete: %s", newest.ID, repository, newest.Omitted)
}

// taskStore is the Store for one call of runBackupSchedule. It creates backups by starting backup
// tasks.
type taskStore struct {
	*Workers
	Copier
	view       *fsm.View
	hasStarted bool
	listed     []Backup
	hasListed  bool
}

// Made implements Store.
func (p *taskStore) Made(ctx context.Context, repository string, id cairn.ShareID) (_ []Backup, err error) {
	p.listed, err = p.Copier.Made(ctx, repository, id)
	p.hasListed = err == nil
	return p.listed, err
}

// Make implements Store by starting a backup task. If any node is too old to support backup tasks,
// Make creates the backup directly.
func (p *taskStore) Make(ctx context.Context, repository string, id cairn.ShareID) error {
	start := &fsm.StartBackup{Node: p.shares.Node, Share: id, Task: cairn.TaskID(p.shares.NewID()), Repository: repository}
	if p.view.CommandVersion() < fsm.Version(start) {
		_, err := p.Save(ctx, Job{Share: p.view.Share(id), Repository: repository, Planned: true})
		p.hasListed = p.hasListed && err != nil // The list lacks the new backup.
		return err
	}
	p.recordScheduledRun(id, start.Task)
	err := p.proposeWithRetry(ctx, start)
	// Another task is running on the share. The next reconciliation retries the backup.
	if errors.Is(err, cairn.ErrBusy) {
		return nil
	}
	p.hasStarted = err == nil
	return err
}
