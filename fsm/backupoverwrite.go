package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// overwriteParams is the Params of a task that OverwriteVolume or StartReimage has started.
const overwriteParams = "overwrite"

// OverwriteVolume starts the task that restores a backup into an existing volume. The volume keeps
// its snapshots, and the data beyond the backup's size. The task's lock keeps hosts from attaching
// it. An attempt compares every block, so an interrupted one is repeated without cleaning.
type OverwriteVolume struct {
	Share      cairn.ShareID
	Task       cairn.TaskID
	Repository string
	Backup     string
	Size       int64 // size of the backup
}

func (*OverwriteVolume) opCode() Op                  { return OpOverwriteVolume }
func (c *OverwriteVolume) idempotencyTarget() string { return "share/" + string(c.Share) }

// IsOverwrite reports whether a task writes a backup or image into a volume that existed before.
func IsOverwrite(t *cairn.Task) bool {
	return (t.Kind == cairn.TaskRestore || t.Kind == cairn.TaskImport) && t.Params == overwriteParams
}

func (c *OverwriteVolume) apply(tx *Tx) (string, error) {
	if err := tx.checkNewBackupOrRestore(c.Task, c.Repository); err != nil {
		return "", err
	}
	if err := checkText("backup", c.Backup, maxMetadataKey, false); err != nil {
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
	case s.Size < c.Size:
		return "", wrapf(cairn.ErrInvalid, "backup %s: has %s, which does not fit into %s", c.Backup, cairn.FormatSize(c.Size), cairn.FormatSize(s.Size))
	case len(slices.Collect(tx.ReplicasOf(s.ID))) > 1 && tx.MirrorSet(s.ID) == nil:
		return "", wrapf(cairn.ErrNotSupported, "%s: has several replicas; restore the backup as a new volume", s.Ref())
	}
	if err := tx.checkCanOverwrite(s); err != nil {
		return "", err
	}
	tx.startTask(s, &cairn.Task{ID: c.Task, Kind: cairn.TaskRestore, Step: RestoreReady, Repository: c.Repository, Backup: c.Backup, Size: s.Size, Params: overwriteParams})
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
	case retry && task.Attempts < MaxAttempts:
		row.Step = RestoreReady
		tx.updateTask(&row)
	default:
		tx.endTask(&row, cairn.TaskFailed, fault)
		tx.emitEvent("backup.overwrite_failed", s.Project, s.Ref(), s.Ref(), fault.Message)
	}
}
