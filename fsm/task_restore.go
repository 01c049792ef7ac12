package fsm

import (
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

func restoreOperation() *Operation {
	return &Operation{
		Kind:         cairn.TaskRestore,
		Runner:       RunByShare,
		Steps:        []string{RestoreCreating, restoreSnapshotting, RestoreReady, RestoreCopying, RestoreCancelling, RestoreCleaning, RestoreShrinking, RestoreExporting, restoreDeleting, restoreWaiting},
		Activity:     "restoring",
		requests:     []Command{&StartRestore{}, &OverwriteVolume{}},
		succeeds:     "all data is copied",
		noReturn:     "the first write to an existing volume, unless it has a safety snapshot",
		effect:       replacesData,
		lock:         &lock{allows: deletesShare | verifiesData},
		isExclusive:  true,
		needsMirrors: true,
		describe:     (*View).describeRestore,
		waitsFor:     (*View).waitsForRestore,
		permanent:    permanentFaults{faultsThatNeedUser(), "fails"},
		abort:        (*Tx).abortRestore,
		cancel:       cancellation{"yes; a new share is deleted", (*Tx).cancelRestore},
		failover:     failoverReaction{text: "continues on a mirror that is in sync; otherwise a new share starts again in another pool"},
	}
}

// The steps of a restore. The share's stored status is "creating" until it is exported, and its
// replica is exported only when the data is complete.
const (
	RestoreCreating  = "creating"  // the replica's node creates empty storage for the share
	RestoreReady     = "starting"  // the storage is empty and ready for the copy
	RestoreCopying   = "copying"   // the storage may contain partial data
	RestoreCleaning  = "cleaning"  // the replica's node deletes partial data; then RestoreCreating follows
	RestoreShrinking = "shrinking" // the data is complete, and the share shrinks to its final size
	RestoreExporting = "exporting"
	restoreDeleting  = "deleting" // the restore has failed, and its share is being deleted

	// Only a restore in place has these steps.
	restoreSnapshotting = "snapshotting"
	RestoreCancelling   = "cancelling" // the node has yet to report that it has stopped writing
)

// StartRestore creates a share with one replica, or a synchronous volume, and the task that restores
// a backup into it.
type StartRestore struct {
	Create     CreateFencedShare
	Task       cairn.TaskID
	Repository string
	Backup     string
	// Size is the share's final size. The size in Create may be larger; it applies only during the
	// restore.
	Size int64
	// Fallback is the size to retry with if the data does not fit, or 0 for no such retry.
	Fallback int64
}

func (*StartRestore) opCode() Op                  { return OpStartRestore }
func (c *StartRestore) idempotencyTarget() string { return c.Create.idempotencyTarget() }

func (c *StartRestore) apply(tx *Tx) (string, error) {
	create := &c.Create.Create
	s := &create.Share
	if err := tx.checkNewBackupOrRestore(c.Task, c.Repository); err != nil {
		return "", err
	}
	if err := tx.checkBackupToRestore(c.Repository, c.Backup); err != nil {
		return "", err
	}
	t := tx.EffectiveType(s, tx.FindTypeForCreation(s.Type))
	isMirrored := t != nil && t.Replication == cairn.ReplicationSync // Mirrors receive the backup with the primary.
	switch old := tx.ShareByName(s.Project, s.Format, s.Name); {
	case old != nil:
		return "", wrapf(cairn.ErrExists, "%s: exists and is not overwritten", old.Ref())
	case isMirrored && (c.Size != s.Size || c.Fallback != 0):
		return "", wrapf(cairn.ErrInvalid, "volume %s: cannot change its size during the restore", s.Name)
	case c.Backup == "" || len(create.Replicas) != 1 && !isMirrored || create.Adopt != "" || s.Source != "":
		return "", wrapf(cairn.ErrInvalid, "%s %s: a restore needs a backup and one empty replica", s.Ref().Kind, s.Name)
	case c.Size <= 0 || c.Size > s.Size || c.Fallback != 0 && (c.Fallback <= s.Size || c.Fallback > cairn.MaxSize):
		return "", wrapf(cairn.ErrInvalid, "%s %s: final size %d, first size %d and fallback %d: want them in this order", s.Ref().Kind, s.Name, c.Size, s.Size, c.Fallback)
	}
	if _, err := c.Create.apply(tx); err != nil {
		return "", err
	}
	share := tx.Share(s.ID)
	tx.startTask(share, &cairn.Task{
		ID: c.Task, Kind: cairn.TaskRestore, Step: RestoreCreating, Repository: c.Repository, Backup: c.Backup, Size: c.Size, Fallback: c.Fallback,
	})
	tx.emitEvent("backup.restoring", share.Project, share.Ref(), share.Ref(), c.Backup, c.Repository)
	return string(share.ID), nil
}

// PaddedRestoreSize returns the size of a share into which that many bytes of files can be written.
func PaddedRestoreSize(data int64) int64 {
	const mib = 1 << 20
	data = min(data, cairn.MaxSize)
	return min((data+data/8+min(data, 1024*mib))/mib*mib+32*mib, cairn.MaxSize)
}

// RestoreSizeOnVolume returns size if the needed bytes of files fit into a share on a volume of that
// size, and otherwise a larger one.
func RestoreSizeOnVolume(size, needed int64, wasOnVolume bool) int64 {
	const mib, logSize = 1 << 20, 64 << 20
	needed, margin := min(needed, cairn.MaxSize), size/8
	if wasOnVolume { // XFS has held these files before, so only its reserves count.
		margin = size/50 + min(size/20, 32*mib)
	}
	if needed+logSize+margin <= size {
		return size
	}
	return min((needed+needed/7)/mib*mib+2*logSize, cairn.MaxSize)
}

// RunningRestore returns the task that restores a backup into the share, or nil.
func (v *View) RunningRestore(id cairn.ShareID) *cairn.Task {
	return v.runningExclusiveTask(id, cairn.TaskRestore)
}

// IsRestoreIncomplete reports whether a running restore has not yet completed the share's data.
// Such a share is not exported. A volume that is being overwritten stays exported to no hosts.
func (v *View) IsRestoreIncomplete(id cairn.ShareID) bool {
	return v.RunningRestore(id) != nil && v.Task(id).Step != RestoreExporting && !IsOverwrite(v.Task(id))
}

// endRestoreAttempt advances a restore after an attempt to copy its data has ended.
func (c *EndAttempt) endRestoreAttempt(tx *Tx, share *cairn.Share, task *cairn.Task) error {
	if task.Step != RestoreCopying && task.Step != RestoreCancelling || task.Attempts != c.Attempt {
		return wrapf(cairn.ErrStale, "task %s: attempt %d is not running", task.ID, c.Attempt)
	}
	row, fault := *task, tx.mergeFault(cairn.Fault{}, c.Fault)
	if IsOverwrite(task) {
		tx.endOverwriteAttempt(task, fault, c.Retry)
		return nil
	}
	change := func(w *cairn.ReplicaWant) { w.Presence = cairn.Absent }
	switch {
	case fault.Healthy():
		row.Step, row.Warnings = RestoreExporting, truncateMessage(c.Warnings)
		if task.Size < share.Size {
			row.Step = RestoreShrinking
		}
		change = func(w *cairn.ReplicaWant) { w.Size = task.Size }
	case fault.Code == cairn.FaultNoSpace && task.Fallback > 0 && task.Attempts < MaxAttempts:
		grown := *share
		grown.Size = task.Fallback
		grow := func() error {
			err := tx.reserveSpaceForExtension(share, grown.Size-share.Size)
			putRow(tx, tx.shares, &grown)
			return err
		}
		if err := tx.withSavepoint(func() error { return tx.withinLimits(grow) }); err != nil {
			fault.Message = truncateMessage("backup " + task.Backup + ": does not fit into " + cairn.FormatSize(share.Size) + ", and the share cannot be larger: " + err.Error())
			return tx.failRestore(task, fault)
		}
		row.Step, row.Fallback = RestoreCleaning, 0
		change = func(w *cairn.ReplicaWant) { w.Presence, w.Size = cairn.Absent, grown.Size }
	case c.Retry && task.Attempts < MaxAttempts && (tx.MirrorSet(share.ID) != nil || task.Checkpoint != ""):
		// The next attempt compares every block. Mirrors cannot follow a cleaning.
		row.Step, change = RestoreReady, nil
	case c.Retry && task.Attempts < MaxAttempts:
		row.Step = RestoreCleaning
	default:
		return tx.failRestore(task, fault)
	}
	tx.updateTask(&row)
	tx.updateDesiredState(tx.Replica(share.Active), change)
	return nil
}

// advanceRestore moves a restore to its next step if the active replica's report completes the
// current one.
func (r *report) advanceRestore() {
	task, have := r.Task(r.share.ID), r.replica.Have
	if !task.Running() || task.Kind != cairn.TaskRestore || task.Step == restoreDeleting || task.Step == restoreWaiting || r.share.Active != r.replica.ID {
		return
	}
	row := *task
	switch {
	case task.Step == RestoreExporting && r.share.Status == cairn.StatusAvailable:
		row.Result = string(r.share.ID)
		r.endTask(&row, cairn.TaskSucceeded, cairn.Fault{})
		return
	case task.Step == RestoreCreating && r.isReplicaPresentAndHealthy() && !r.lacksCopies(r.share.ID):
		row.Step = RestoreReady
	case task.Step == RestoreCleaning && have.Presence != cairn.Present && have.Fault.Healthy():
		row.Step, r.replica.Want.Presence, r.desiredChanged = RestoreCreating, cairn.Present, true
	case task.Step == RestoreShrinking && r.isReplicaPresentAndHealthy() && have.Size == task.Size:
		r.releaseReservedBytes(&r.share, r.share.Size-task.Size)
		r.shrinkAbandonedReplicas(task.Size)
		row.Step, r.share.Size, r.desiredChanged = RestoreExporting, task.Size, true
	case task.Step == RestoreShrinking && !have.Fault.Healthy():
		// The shrink failed, but the data is complete, so keep the share at its larger size.
		warning := "the share has " + cairn.FormatSize(r.share.Size) + " instead of " + cairn.FormatSize(task.Size) + ": " + have.Fault.Message
		row.Step, row.Warnings = RestoreExporting, strings.TrimSpace(task.Warnings+"\n"+warning)
		r.replica.Want.Size, r.replica.Have.Fault, r.desiredChanged = r.share.Size, cairn.Fault{}, true
	}
	row.Fault = r.mergeFault(task.Fault, r.replica.Have.Fault)
	r.updateTask(&row)
}

// shrinkAbandonedReplicas lowers the size of the replicas that a restore has left in other pools.
// Their padding has just been released, and their removal must not release it again.
func (r *report) shrinkAbandonedReplicas(size int64) {
	for _, other := range slices.Collect(r.ReplicasOf(r.share.ID)) {
		if other.ID != r.replica.ID && r.hasVersion(lateRetryVersion) {
			r.updateDesiredState(other, func(w *cairn.ReplicaWant) { w.Size = size })
		}
	}
}

// failRestoreOnFault fails a restore whose replica has a permanent fault. If a fault prevents
// deleting the share of a failed restore, the task ends without waiting for the deletion.
func (tx *Tx) failRestoreOnFault(id cairn.ShareID) error {
	if tx.RunningRestore(id) == nil {
		return nil
	}
	switch task, fault := tx.Task(id), tx.Replica(tx.Share(id).Active).Have.Fault; {
	case IsOverwrite(task): // The attempt reports the fault, after it has stopped writing.
	case task.Step == restoreWaiting:
	case IsRefill(task) && fault.Code == cairn.FaultUnsupport: // A new machine may still lack a package.
	case task.Step == restoreDeleting && !fault.Healthy():
		tx.endTask(task, cairn.TaskFailed, task.Fault)
	case task.Step != restoreDeleting && OperationOf(task.Kind).IsPermanent(fault.Code):
		return tx.failRestore(task, fault)
	}
	return nil
}

// failRestore starts to delete the share of a failed restore. The task fails only once the share is
// removed, so that a retry can reuse the name: see endTaskOfRemovedShare.
func (tx *Tx) failRestore(task *cairn.Task, fault cairn.Fault) error {
	if IsRefill(task) {
		tx.suspendRefill(task, fault)
		return nil
	}
	share, row := tx.Share(task.Share), *task
	row.Step, row.Fault = restoreDeleting, fault
	tx.updateTask(&row)
	tx.emitEvent("backup.restore_failed", share.Project, share.Ref(), share.Ref(), fault.Message)
	return tx.startDeletion(share)
}

// abortRestore deletes the share that the restore has created: it must never become available.
func (tx *Tx) abortRestore(task *cairn.Task, state cairn.TaskState, fault cairn.Fault) {
	tx.endTask(task, state, fault)
	if share := tx.Share(task.Share); share.Status == cairn.StatusCreating {
		_ = tx.startDeletion(share) // Deleting a share that is being created cannot fail.
		tx.emitEvent("share.deleting", share.Project, share.Ref(), share.Name)
	}
	tx.resumeQueuedRules(task.Share)
}

func (tx *Tx) cancelRestore(task *cairn.Task, c *StopTask) error {
	if IsRefill(task) {
		return wrapf(cairn.ErrPrecondition, "%s: has no data without task %s; to give it up, delete it", tx.Share(task.Share).Ref(), task.ID)
	}
	if IsInPlace(task) {
		return tx.cancelInPlace(task, c)
	}
	// A host could otherwise attach the volume before its node has stopped writing.
	if IsOverwrite(task) && task.Attempts > 0 {
		return tx.halfDoneError(task)
	}
	return tx.cancelByAborting(task, c)
}

// overwriteParams is the Params of a task that OverwriteVolume or StartReimage has started.
const overwriteParams = "overwrite"

// OverwriteVolume starts the task that restores a backup into an existing volume. The volume keeps
// its snapshots. The task's lock keeps hosts from attaching it. An attempt compares every block, so
// an interrupted one is repeated without cleaning.
type OverwriteVolume struct {
	Share      cairn.ShareID
	Task       cairn.TaskID
	Repository string
	Backup     string
	Size       int64 // size of the backup
	// Snapshot and SnapshotName identify the safety snapshot of a restore in place, which also zeroes
	// the data beyond the backup's size. Without them, that data stays.
	Snapshot     cairn.SnapshotID `since:"11"`
	SnapshotName string           `since:"11"`
}

func (*OverwriteVolume) opCode() Op                  { return OpOverwriteVolume }
func (c *OverwriteVolume) idempotencyTarget() string { return "share/" + string(c.Share) }

// IsOverwrite reports whether a task writes a backup or image into a volume that existed before.
func IsOverwrite(t *cairn.Task) bool {
	return OperationOf(t.Kind).effect == replacesData && t.Params == overwriteParams
}

func (c *OverwriteVolume) apply(tx *Tx) (string, error) {
	if err := tx.checkNewBackupOrRestore(c.Task, c.Repository); err != nil {
		return "", err
	}
	if err := tx.checkBackupToRestore(c.Repository, c.Backup); err != nil {
		return "", err
	}
	s, err := tx.shareIfTaskCanStart(c.Share, cairn.TaskRestore)
	if err != nil {
		return "", err
	}
	switch {
	case !s.IsVolume():
		return "", wrapf(cairn.ErrNotSupported, "%s: only a volume can be overwritten; restore the backup as a new share", s.Ref())
	case s.Status != cairn.StatusAvailable:
		return "", wrapf(cairn.ErrPrecondition, "%s: is %s, not available", s.Ref(), s.Status)
	case s.Size < c.Size && c.Snapshot != "":
		return "", wrapf(cairn.ErrPrecondition, "%s: has %s, but backup %s has %s; extend the volume to that size first", s.Ref(), cairn.FormatSize(s.Size), c.Backup, cairn.FormatSize(c.Size))
	case s.Size < c.Size:
		return "", wrapf(cairn.ErrInvalid, "backup %s: has %s, which does not fit into %s", c.Backup, cairn.FormatSize(c.Size), cairn.FormatSize(s.Size))
	case len(slices.Collect(tx.ReplicasOf(s.ID))) > 1 && tx.MirrorSet(s.ID) == nil:
		return "", wrapf(cairn.ErrNotSupported, "%s: has several replicas; restore the backup as a new volume", s.Ref())
	}
	if err := tx.checkCanOverwrite(s); err != nil {
		return "", err
	}
	if err := tx.checkNotReserved(s); err != nil {
		return "", err
	}
	task := &cairn.Task{ID: c.Task, Kind: cairn.TaskRestore, Step: RestoreReady, Repository: c.Repository, Backup: c.Backup, Size: s.Size, Params: overwriteParams}
	if c.Snapshot != "" {
		if err := c.addSafetySnapshot(tx, s, task); err != nil {
			return "", err
		}
	}
	tx.startTask(s, task)
	tx.emitEvent("backup.restoring", s.Project, s.Ref(), s.Ref(), c.Backup, c.Repository)
	return string(s.ID), nil
}

// checkCanOverwrite returns an error if the volume is protected, or if anything still reads its
// current data.
func (tx *Tx) checkCanOverwrite(s *cairn.Share) error {
	if s.Protected {
		return wrapf(cairn.ErrPrecondition, "%s: is protected; to overwrite it, first remove the protection", s.Ref())
	}
	if clone := tx.findCopyAwaitingSnapshot(s); clone != nil {
		return tx.copyInProgressError(s, clone)
	}
	for snap := range tx.SnapshotsOf(s.ID) {
		if snap.Status == cairn.StatusCreating {
			return wrapf(cairn.ErrBusy, "%s: %s is being created", s.Ref(), snap.Ref())
		}
	}
	return tx.checkDetached(s)
}

func (tx *Tx) endOverwriteAttempt(task *cairn.Task, fault cairn.Fault, retry bool) {
	switch row, s := *task, tx.Share(task.Share); {
	case fault.Healthy():
		row.Result = string(s.ID)
		tx.endTask(&row, cairn.TaskSucceeded, fault)
	case task.Step == RestoreCancelling:
		tx.abortRestore(task, cairn.TaskCancelled, cairn.Fault{})
		tx.emitTaskCancelled(s, task.Kind)
	case retry && task.Attempts < MaxAttempts:
		row.Step = RestoreReady
		tx.updateTask(&row)
	default:
		tx.endTask(&row, cairn.TaskFailed, fault)
		tx.emitEvent("backup.overwrite_failed", s.Project, s.Ref(), s.Ref(), fault.Message)
	}
}

// checkBackupToRestore rejects a backup that may be gone before the restore opens it.
func (v *View) checkBackupToRestore(repository, backup string) error {
	for t := range scanRows(v.running, "") {
		if t.Kind == cairn.TaskDeleteBackup && t.Repository == repository && t.Backup == backup {
			return wrapf(cairn.ErrPrecondition, "backup %s: is being deleted; cancel task %s to restore it", backup, t.ID)
		}
	}
	return checkText("backup", backup, maxMetadataKey, false)
}

// IsInPlace reports whether a task, which may be nil, is a restore in place.
func IsInPlace(t *cairn.Task) bool {
	return t != nil && t.Kind == cairn.TaskRestore && t.Snapshot != ""
}
