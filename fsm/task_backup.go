package fsm

import (
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

func backupOperation() *Operation {
	return &Operation{
		Kind:              cairn.TaskBackup,
		Runner:            RunByShare,
		Steps:             []string{"starting", RestoreCopying},
		Activity:          "backing up",
		CanBeNamedByShare: true,
		requests:          []Command{&StartBackup{}},
		succeeds:          "all data is copied",
		noReturn:          "none",
		effect:            readsData,
		lock:              &lock{allows: changesRules | deletesShare | readsData | changesInPlace | relocates | harmless},
		progress:          storedProgress,
		waitsFor:          (*View).waitsForRepository,
		permanent:         permanentFaults{text: "fails"},
		abort:             (*Tx).endTask,
		cancel:            cancellation{"yes", (*Tx).cancelByAborting},
		failover:          failoverReaction{text: "starts again on the new active replica", takeover: (*Tx).warnBackupOfLostWrites},
	}
}

// backupStartVersion is the command version from which a backup has the data of its start, or warns.
const backupStartVersion = 11

// checkNoRequestedBackup rejects a revert while a user backs up the data that it would discard. The
// backup would start again, and save the reverted data instead. A scheduled backup does that with a
// warning, because it must not delay a revert for hours.
func (tx *Tx) checkNoRequestedBackup(s *cairn.Share) error {
	for _, task := range tx.RunningBackupsOf(s.ID) {
		if !task.Planned && task.Snapshot == "" && tx.hasVersion(backupStartVersion) {
			return wrapf(cairn.ErrBusy, "%s: task %s is backing up the data that a revert would discard; wait for that task, or cancel it", s.Ref(), task.ID)
		}
	}
	return nil
}

// warnBackupOfLostWrites also covers a backup that has not taken its snapshot yet.
func (tx *Tx) warnBackupOfLostWrites(task *cairn.Task, to *cairn.Replica) {
	if tx.hasVersion(backupStartVersion) && task.Snapshot == "" && !tx.MirrorSet(task.Share).CanTakeOver(to.ID) {
		row := *task
		row.Warnings = "a failover has interrupted this backup, so it can lack writes from before its start"
		tx.updateTask(&row)
	}
}

func (v *View) waitsForRepository(t *cairn.Task) string {
	if t.Step == RestoreCopying {
		return v.waitsForServingReplicas(t) + ", repository " + t.Repository
	}
	return v.waitsForServingReplicas(t)
}

// MaxAttempts is the number of times that a backup or restore is tried before its task fails.
const MaxAttempts = 5

// maxBackups is the maximum number of running or queued backups per share.
const maxBackups = 8

// StartBackup starts the task that backs up a share. Node is set only for a scheduled backup.
type StartBackup struct {
	Node       cairn.NodeID
	Share      cairn.ShareID
	Task       cairn.TaskID
	Repository string
	// Snapshot is the snapshot of a volume to back up, or "" for the share's current contents.
	Snapshot cairn.SnapshotID `since:"8"`
}

// StartAttempt records that the node of the active replica starts to copy the data of a backup or
// restore. Attempts are numbered from 1. Repeating the command only stores its checkpoint.
type StartAttempt struct {
	Node    cairn.NodeID
	Task    cairn.TaskID
	Attempt int64
	// Checkpoint is the progress of a volume's restore, in a repetition of the command.
	Checkpoint string `since:"10"`
}

// EndAttempt reports the result of one attempt of a backup or restore.
type EndAttempt struct {
	Node    cairn.NodeID
	Task    cairn.TaskID
	Attempt int64
	Fault   cairn.Fault
	// Retry is true if a restore may succeed in another attempt despite Fault. Backups do not use
	// it.
	Retry    bool
	Warnings string             // one per line
	Saved    cairn.BackupResult // backup that the attempt created; unused for restores
}

func (*StartBackup) opCode() Op { return OpStartBackup }
func (c *StartBackup) idempotencyTarget() string {
	return "share/" + string(c.Share) + "/backup/" + c.Repository
}

func (*StartAttempt) opCode() Op                  { return OpStartAttempt }
func (c *StartAttempt) idempotencyTarget() string { return "task/" + string(c.Task) }

func (*EndAttempt) opCode() Op                  { return OpEndAttempt }
func (c *EndAttempt) idempotencyTarget() string { return "task/" + string(c.Task) }

func (tx *Tx) checkNewBackupOrRestore(task cairn.TaskID, repository string) error {
	if err := checkID(cairn.KindTask, task); err != nil {
		return err
	}
	if tx.TaskByID(task) != nil {
		return wrapf(cairn.ErrExists, "task %s: that identifier is taken", task)
	}
	return cairn.CheckName("repository", repository)
}

func (c *StartBackup) apply(tx *Tx) (string, error) {
	if err := tx.checkNewBackupOrRestore(c.Task, c.Repository); err != nil {
		return "", err
	}
	share, err := tx.shareIfTaskCanStart(c.Share, cairn.TaskBackup)
	if err != nil {
		return "", err
	}
	switch snap := tx.Snapshot(c.Snapshot); {
	case c.Snapshot == "" && share.IsIncomplete():
		return "", checkComplete(share)
	case c.Snapshot == "":
	case snap == nil || snap.Share != share.ID:
		return "", notFoundError(cairn.KindSnapshot, c.Snapshot)
	case !share.IsVolume():
		return "", wrapf(cairn.ErrNotSupported, "%s: only snapshots of volumes can be backed up", snap.Ref())
	case snap.Status != cairn.StatusAvailable:
		return "", wrapf(cairn.ErrPrecondition, "%s: is %s, not available", snap.Ref(), snap.Status)
	}
	planned := c.Node != ""
	switch running := tx.RunningBackupsOf(c.Share); {
	case planned && (tx.Replica(share.Active).Node != c.Node || tx.BackupPlanOf(share).Repository != c.Repository):
		return "", wrapf(cairn.ErrStale, "%s: node %s has no scheduled backup of it to %s", share.Ref(), c.Node, c.Repository)
	case len(running) >= maxBackups || planned && len(running) > 0:
		return "", wrapf(cairn.ErrBusy, "%s: has %s in progress; wait for task %s", share.Ref(), plural(len(running), "backup", "backups"), running[0].ID)
	}
	tx.startTask(share, &cairn.Task{ID: c.Task, Kind: cairn.TaskBackup, Step: "starting", Repository: c.Repository, Planned: planned, Snapshot: c.Snapshot})
	return string(share.ID), nil
}

// RunningBackupsOf returns the running backups of a share, in the order in which its node processes
// them.
func (v *View) RunningBackupsOf(id cairn.ShareID) []*cairn.Task {
	return slices.Collect(scanIndex(v.running, runningByOwner, ownerKey(id)+ownerKey(cairn.TaskBackup)))
}

// findBackupOrRestore returns a running backup or restore task and its share. It fails unless the
// share's active replica is on the node.
func (tx *Tx) findBackupOrRestore(id cairn.TaskID, node cairn.NodeID) (*cairn.Task, *cairn.Share, error) {
	task := tx.TaskByID(id)
	if !task.Running() || task.Kind != cairn.TaskBackup && task.Kind != cairn.TaskRestore {
		return nil, nil, wrapf(cairn.ErrStale, "task %s: is not a running backup or restore", id)
	}
	share := tx.Share(task.Share)
	if tx.Replica(share.Active).Node != node {
		return nil, nil, wrapf(cairn.ErrStale, "%s: its active replica is not on node %s", share.Ref(), node)
	}
	return task, share, nil
}

func (c *StartAttempt) apply(tx *Tx) (string, error) {
	task, share, err := tx.findBackupOrRestore(c.Task, c.Node)
	switch {
	case err != nil:
		return "", err
	case c.Attempt == task.Attempts && task.Step == RestoreCopying && task.Node == c.Node:
		if row := *task; c.Checkpoint != "" && share.IsVolume() {
			row.Checkpoint = truncateMessage(c.Checkpoint)
			tx.updateTask(&row)
		}
		return string(c.Task), nil
	case c.Attempt != task.Attempts+1 || c.Attempt > MaxAttempts || task.Kind == cairn.TaskRestore && task.Step != RestoreReady:
		return "", wrapf(cairn.ErrStale, "task %s: attempt %d cannot start after attempt %d, in step %s", task.ID, c.Attempt, task.Attempts, task.Step)
	}
	row := *task
	row.Attempts, row.Step, row.Node = c.Attempt, RestoreCopying, c.Node
	tx.updateTask(&row)
	return string(c.Task), nil
}

func (c *EndAttempt) apply(tx *Tx) (string, error) {
	task, share, err := tx.findBackupOrRestore(c.Task, c.Node)
	switch {
	case err != nil:
		return "", err
	case task.Kind == cairn.TaskRestore:
		return string(c.Task), c.endRestoreAttempt(tx, share, task)
	case task.Attempts != c.Attempt:
		return "", wrapf(cairn.ErrStale, "task %s: attempt %d is not running", task.ID, c.Attempt)
	case !c.Fault.Healthy():
		tx.endTask(task, cairn.TaskFailed, tx.mergeFault(cairn.Fault{}, c.Fault))
		// Emit no event for a scheduled backup, which is retried every minute and reports its
		// failures as a health condition.
		if !task.Planned {
			tx.emitEvent("backup.failed", share.Project, share.Ref(), share.Ref(), truncateMessage(c.Fault.Message))
		}
		return string(c.Task), nil
	case c.Saved.ID == "":
		return "", wrapf(cairn.ErrInvalid, "task %s: the report has neither a backup nor a fault", task.ID)
	}
	row := *task
	row.Result, row.Saved, row.Warnings = c.Saved.ID, c.Saved, tx.doubtAboutBackup(task.Repository)
	if tx.hasVersion(backupStartVersion) {
		lines := []string{task.Warnings, truncateMessage(c.Warnings), row.Warnings}
		row.Warnings = strings.Join(slices.DeleteFunc(lines, func(line string) bool { return line == "" }), "\n")
	}
	tx.endTask(&row, cairn.TaskSucceeded, cairn.Fault{})
	tx.emitEvent("backup.created", share.Project, share.Ref(), share.Ref(), task.Repository, c.Saved.ID)
	return string(c.Task), nil
}
