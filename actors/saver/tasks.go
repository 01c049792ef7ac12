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

// Job describes one backup or restore: a copy between a share's active replica and a repository.
type Job struct {
	Task       cairn.TaskID // Task is the backup or restore task that the job belongs to, or "" if there is none.
	Share      *cairn.Share
	Repository string
	Backup     string                  // ID of the backup to restore.
	Overwrite  bool                    // True if the restore replaces the data of a volume.
	Snapshot   cairn.SnapshotID        // Snapshot of a volume to back up, or "" for the current contents.
	Planned    bool                    // True for a scheduled backup.
	Progress   func(done, total int64) // Receives progress in bytes. May be nil.
	// ReportWait receives what the job waits for, and "" when it continues. It may be nil.
	ReportWait func(what string)
	// SaveCheckpoint stores the Checkpoint for the next attempt of a volume's restore, which then gets
	// the replica with its partial data. It may be nil.
	SaveCheckpoint func(string) error
	Checkpoint     string
	// IsInPlace is set if a restore must also zero the part of the volume that lies beyond the backup.
	IsInPlace bool
}

// Copier moves data between this node's replicas and repositories.
type Copier interface {
	// Save creates a backup. The backup appears in the repository only when it is complete.
	Save(ctx context.Context, job Job) (cairn.BackupResult, error)
	// Recover removes the repository locks that an interrupted Save left behind, and returns the
	// backup that the job's task created. The result has an empty ID if there is no such backup.
	Recover(ctx context.Context, job Job) (cairn.BackupResult, error)
	// Restore writes a backup into a replica, and returns when the data is durable. The replica is
	// empty unless Job.Overwrite or Job.Checkpoint is set.
	Restore(ctx context.Context, job Job) (warnings []string, err error)
	// Made lists a share's scheduled backups, and Remove deletes the given backups. Both behave as
	// in Store.
	Made(ctx context.Context, repository string, share cairn.ShareID) ([]Backup, error)
	Remove(ctx context.Context, repository string, made []Backup) error
}

// readChecker is a Copier that can tell whether this node reaches a repository.
type readChecker interface {
	CheckReadable(ctx context.Context, repository string) error
}

// MaxDuration is the timeout of one backup or restore attempt.
const MaxDuration = 7 * 24 * time.Hour

// maxScheduledBackups limits the concurrent scheduled backups on a node, because many are due at
// midnight.
const maxScheduledBackups = 2

// Workers runs the backups and restores of a share actor.
type Workers struct {
	// CheckBackups may be nil. It learns after each run of a share's schedule whether the share lacks
	// a backup, and returns an error if the check should be repeated soon.
	CheckBackups func(ctx context.Context, view *fsm.View, share *cairn.Share, lack error) error

	shares  *share.Actor
	copier  Copier
	observe func(cairn.ShareID) (done func(error))
	// Semaphores for listing repositories and for running scheduled backups. They are separate so
	// that queued backups do not delay listings.
	listings, backups chan struct{}
	refills           chan struct{} // limits the restores of a rebuilt cluster

	scheduledRuns sync.Map // Maps cairn.ShareID to scheduledRun.
	progress      sync.Map // Maps cairn.TaskID to [2]int64{done, total}, in bytes.
	waits         sync.Map // Maps cairn.TaskID to the last argument of Job.ReportWait.
}

// RegisterWorkers adds the backup and restore workers to a share actor. observe, which may be nil,
// is called when a scheduled run starts. The function that it returns receives the run's error.
func RegisterWorkers(shares *share.Actor, copier Copier, observe func(cairn.ShareID) (done func(error))) *Workers {
	if observe == nil {
		observe = func(cairn.ShareID) func(error) { return func(error) {} }
	}
	w := &Workers{shares: shares, copier: copier, observe: observe, listings: make(chan struct{}, maxScheduledBackups), backups: make(chan struct{}, maxScheduledBackups)}
	w.refills = make(chan struct{}, maxScheduledBackups)
	if shares.Workers == nil {
		shares.Workers = make(map[share.Action]share.Worker)
	}
	shares.Workers[share.ScheduledBackup] = w.runBackupSchedule
	shares.Workers[share.Backup] = w.runBackup
	shares.Workers[share.Restore] = w.runRestore
	shares.Workers[share.StopRestore] = w.runRestore
	return w
}

// Progress calls report for each task that is copying data on this node. A total of 0 means
// unknown.
func (w *Workers) Progress(report func(task cairn.TaskID, done, total int64)) {
	for task, found := range w.progress.Range {
		bytes := found.([2]int64)
		report(task.(cairn.TaskID), bytes[0], bytes[1])
	}
}

// WaitsFor returns what a task of Progress waits for in its repository, or "".
func (w *Workers) WaitsFor(task cairn.TaskID) string {
	found, _ := w.waits.Load(task)
	what, _ := found.(string)
	return what
}

func (w *Workers) deleteProgress(task cairn.TaskID) {
	w.progress.Delete(task)
	w.waits.Delete(task)
}

func (w *Workers) newJob(s *cairn.Share, task *cairn.Task) Job {
	return Job{
		Task: task.ID, Share: s, Repository: task.Repository, Backup: task.Backup, Planned: task.Planned, Snapshot: task.Snapshot, Overwrite: fsm.IsOverwrite(task),
		Progress: func(done, total int64) { w.progress.Store(task.ID, [2]int64{done, total}) },
		ReportWait: func(what string) {
			w.progress.LoadOrStore(task.ID, [2]int64{})
			w.waits.Store(task.ID, what)
		},
	}
}

// runBackup runs one attempt of a backup task.
func (w *Workers) runBackup(ctx context.Context, view *fsm.View, s *cairn.Share, step share.Step) (actors.Outcome, error) {
	task := view.TaskByID(step.Task)
	defer w.deleteProgress(task.ID)
	done := func(error) {}
	if task.Planned {
		w.recordScheduledRun(s.ID, task.ID)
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
	isRepeated := false
	// The previous attempt may have created the backup but failed to report it.
	if task.Attempts > 0 {
		end.Saved, err = w.copier.Recover(ctx, job)
	}
	isNew := end.Saved.ID == "" && err == nil
	switch {
	case isNew && task.Attempts >= fsm.MaxAttempts:
		err = errInterrupted
	case isNew:
		if end.Attempt, err = w.recordTaskAttemptStart(ctx, task); err != nil {
			return actors.Outcome{}, err
		}
		end.Saved, isRepeated, err = w.saveWithQuorum(ctx, job)
	}
	switch {
	case err != nil && ctx.Err() != nil: // The task was cancelled, or the server is stopping.
		return actors.Outcome{}, err
	case isNew && isTransient(err) && end.Attempt < fsm.MaxAttempts:
		done(err)
		return actors.Outcome{}, err
	}
	done(err)
	if end.Fault = cairn.FaultOf(err); err == nil {
		end.Warnings = describeLateSnapshot(task, end.Saved, isRepeated || end.Attempt > 1)
		if end.Saved.Omitted != "" {
			end.Warnings = strings.TrimSpace("this backup is incomplete: " + end.Saved.Omitted + "\n" + end.Warnings)
		}
	}
	if err := w.proposeWithRetry(ctx, end); err != nil {
		return actors.Outcome{}, errors.Join(err, w.removeDuplicateBackup(ctx, job, end.Saved))
	}
	return actors.Outcome{}, nil
}

// maxSnapshotDelay is how long after its request a backup may take its snapshot without a warning.
const maxSnapshotDelay = time.Minute

// describeLateSnapshot returns a warning if a backup does not have the data of its task's start. An
// interruption discards the temporary snapshot, so each attempt saves the data of its own time.
func describeLateSnapshot(task *cairn.Task, saved cairn.BackupResult, isRepeated bool) string {
	cause := "was interrupted and started again"
	switch {
	case task.Snapshot != "":
		return ""
	case isRepeated:
	case !task.Planned && time.Duration(saved.At-task.StartedAt) > maxSnapshotDelay:
		cause = "had to wait"
	default:
		return ""
	}
	format := func(at int64) string { return time.Unix(0, at).UTC().Format(time.RFC3339) }
	return fmt.Sprintf("this backup %s, so it has the data of %s, not that of its start at %s", cause, format(saved.At), format(task.StartedAt))
}

// saveWithQuorum repeats a backup that has failed during a loss of the quorum, which uses up no attempt.
func (w *Workers) saveWithQuorum(ctx context.Context, job Job) (_ cairn.BackupResult, isRepeated bool, _ error) {
	for ; ; isRepeated = true {
		saved, err := w.copier.Save(ctx, job)
		if !isTransient(err) {
			return saved, isRepeated, err
		}
		reads := 0
		_, readErr := actors.AwaitQuorum(ctx, func(ctx context.Context) (*fsm.View, error) {
			ctx, cancel := context.WithTimeout(ctx, callTimeout*time.Duration(max(1, w.shares.Patience)))
			defer cancel()
			reads++
			return w.shares.Viewer.ReadView(ctx)
		})
		if readErr != nil || reads == 1 {
			return saved, isRepeated, err
		}
		if saved, err = w.copier.Recover(ctx, job); err != nil || saved.ID != "" {
			return saved, isRepeated, err
		}
	}
}

// removeDuplicateBackup deletes a backup if its task has already succeeded with a different backup.
// This happens when a partitioned node finishes its attempt after a failover.
func (w *Workers) removeDuplicateBackup(ctx context.Context, job Job, saved cairn.BackupResult) error {
	task := w.shares.Viewer.View().TaskByID(job.Task)
	if saved.ID == "" || task == nil || task.State != cairn.TaskSucceeded || task.Result == saved.ID {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Hour)
	defer cancel()
	return w.copier.Remove(ctx, job.Repository, []Backup{{ID: saved.ID, At: saved.At}})
}

// runRestore runs one attempt of a restore task.
func (w *Workers) runRestore(ctx context.Context, view *fsm.View, s *cairn.Share, step share.Step) (actors.Outcome, error) {
	task := view.TaskByID(step.Task)
	defer w.deleteProgress(task.ID)
	end := &fsm.EndAttempt{Node: w.shares.Node, Task: task.ID, Attempt: task.Attempts}
	if fsm.IsRefill(task) {
		// All shares of a rebuilt cluster start together, on nodes that may not reach the repository yet.
		select {
		case w.refills <- struct{}{}:
			defer func() { <-w.refills }()
		case <-ctx.Done():
			return actors.Outcome{}, ctx.Err()
		}
		if checker, ok := w.copier.(readChecker); ok {
			if err := checker.CheckReadable(ctx, task.Repository); err != nil {
				return actors.Outcome{}, err
			}
		}
	}
	// Fail the restore unless it is still at the step RestoreReady. A later step means that an
	// earlier attempt was interrupted and left partial data.
	err := errInterrupted
	if task.Step == fsm.RestoreReady {
		if end.Attempt, err = w.recordTaskAttemptStart(ctx, task); err != nil {
			return actors.Outcome{}, err
		}
		job := w.newJob(s, task)
		job.IsInPlace = fsm.IsInPlace(task)
		job.Checkpoint, job.SaveCheckpoint = task.Checkpoint, func(checkpoint string) error {
			c := &fsm.StartAttempt{Node: w.shares.Node, Task: task.ID, Attempt: end.Attempt, Checkpoint: checkpoint}
			if view.CommandVersion() < fsm.Version(c) {
				return nil
			}
			return w.proposeWithRetry(ctx, c)
		}
		var warnings []string
		if warnings, err = w.copier.Restore(ctx, job); err != nil && ctx.Err() != nil {
			return actors.Outcome{}, err
		}
		end.Warnings = strings.ToValidUTF8(strings.Join(warnings, "\n"), "?")
	}
	end.Fault, end.Retry = cairn.FaultOf(err), isTransient(err)
	err = w.proposeWithRetry(ctx, end)
	// failpoint: ended-restore-attempt
	return actors.Outcome{}, err
}

var errInterrupted = fmt.Errorf("was interrupted %d times; check the log of its node: %w", fsm.MaxAttempts, cairn.ErrStale)

// isTransient reports whether a retry may succeed without operator action.
func isTransient(err error) bool {
	return errors.Is(err, cairn.ErrStale) || errors.Is(err, cairn.ErrBusy) || shouldRetryProposal(err)
}

// shouldRetryProposal reports whether err means that the proposal was neither applied nor rejected,
// or that its outcome is unknown.
func shouldRetryProposal(err error) bool {
	return errors.Is(err, cairn.ErrUnavailable) || errors.Is(err, cairn.ErrUnknownOutcome) || errors.Is(err, cairn.ErrTimeout) || errors.Is(err, context.DeadlineExceeded)
}

// recordTaskAttemptStart commits a new attempt before any data is copied, and returns the attempt's
// number.
func (w *Workers) recordTaskAttemptStart(ctx context.Context, task *cairn.Task) (int64, error) {
	// failpoint: starting-attempt
	err := w.proposeWithRetry(ctx, &fsm.StartAttempt{Node: w.shares.Node, Task: task.ID, Attempt: task.Attempts + 1})
	// failpoint: started-attempt
	return task.Attempts + 1, err
}

// proposeWithRetry retries a proposal until it is applied or rejected, so that a leader election
// does not discard hours of copying.
func (w *Workers) proposeWithRetry(ctx context.Context, c fsm.Command) error {
	scale := time.Duration(max(1, w.shares.Patience))
	for {
		call, cancel := context.WithTimeout(ctx, scale*callTimeout)
		result, err := w.shares.Applier.Apply(call, fsm.Meta{At: w.shares.Now().UnixNano(), Actor: "node/" + string(w.shares.Node)}, c)
		cancel()
		if !shouldRetryProposal(err) {
			return cmp.Or(err, result.Err)
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(scale * time.Second):
		}
	}
}
