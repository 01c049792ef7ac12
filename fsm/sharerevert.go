package fsm

import (
	"fmt"

	"github.com/cairn-storage/cairn"
)

// RevertShare reverts a share to one of its snapshots. revertphases.go describes the steps.
type RevertShare struct {
	ID       cairn.ShareID
	Snapshot cairn.SnapshotID
	Task     cairn.TaskID
	// DeleteThrough confirms that the revert may delete this snapshot and those between it and the
	// target. It never confirms a snapshot that is created later, because that one is newer.
	DeleteThrough cairn.SnapshotID `since:"8"`
	// NewestOnly rejects any target but the newest snapshot.
	NewestOnly bool `since:"8"`
}

func (*RevertShare) opCode() Op                  { return OpRevertShare }
func (c *RevertShare) idempotencyTarget() string { return "share/" + string(c.ID) }

func (c *RevertShare) apply(tx *Tx) (string, error) {
	if err := c.startTask(tx); err != nil {
		return "", err
	}
	last := tx.Snapshot(c.DeleteThrough)
	isConfirmed := func(s *cairn.Snapshot) bool { return last != nil && last.Share == c.ID && s.Order <= last.Order }
	if err := tx.confirmRevertDeletions(tx.Share(c.ID).Ref(), "", []*cairn.Snapshot{tx.Snapshot(c.Snapshot)}, isConfirmed); err != nil {
		return "", err
	}
	return string(c.Task), nil
}

// startTask validates the revert and starts its check phase.
func (c *RevertShare) startTask(tx *Tx) error {
	if err := checkID(cairn.KindTask, c.Task); err != nil {
		return err
	}
	share, err := tx.shareIfTaskCanStart(c.ID, cairn.TaskRevert)
	if err != nil {
		return err
	}
	snap := tx.Snapshot(c.Snapshot)
	if snap == nil || snap.Share != c.ID {
		return fmt.Errorf("%s: %w", share.Ref(), notFoundError(cairn.KindSnapshot, c.Snapshot))
	}
	if !tx.Type(share.Type).Revert {
		return wrapf(cairn.ErrNotSupported, "%s: type %s does not offer revert", share.Ref(), share.Type)
	}
	if err := tx.checkCapability(share, cairn.CapRevert); err != nil {
		return err
	}
	if err := tx.checkDetached(share); err != nil {
		return err
	}
	if err := c.checkTarget(tx, share, snap); err != nil {
		return err
	}
	if err := tx.checkRevertIsPossible(share, snap); err != nil {
		return err
	}
	tx.startTask(share, &cairn.Task{ID: c.Task, Kind: cairn.TaskRevert, Snapshot: snap.ID})
	// Only the active replica reverts. Standbys receive the revert like any other write.
	tx.updateDesiredState(tx.Replica(share.Active), func(w *cairn.ReplicaWant) { w.Revert, w.CheckOnly = snap.ID, tx.hasVersion(checkedRevertVersion) })
	tx.emitEvent("share.reverting", share.Project, share.Ref(), share.Name, snap.Name)
	return nil
}

func (c *RevertShare) checkTarget(tx *Tx, share *cairn.Share, snap *cairn.Snapshot) error {
	switch newest := tx.newestSnapshot(c.ID); {
	case snap.Diverged:
		return wrapf(cairn.ErrPrecondition, "%s: snapshot %s is not on the active replica; create a %s from it instead", share.Ref(), snap.Name, share.Ref().Kind)
	case newest.ID != snap.ID && (c.NewestOnly || !tx.hasVersion(RevertToAnyVersion)):
		return wrapf(cairn.ErrPrecondition, "%s: can only be reverted to its newest snapshot, which is %s (%s), not %s",
			share.Ref(), newest.Name, newest.Status, snap.Name)
	case snap.Status != cairn.StatusAvailable && newest.ID == snap.ID:
		return wrapf(cairn.ErrPrecondition, "%s: the newest snapshot %s is %s", share.Ref(), snap.Name, snap.Status)
	case snap.Status != cairn.StatusAvailable:
		return wrapf(cairn.ErrPrecondition, "%s: snapshot %s is %s", share.Ref(), snap.Name, snap.Status)
	case snap.Size > share.Size:
		return wrapf(cairn.ErrPrecondition, "%s: snapshot %s has size %s; extend the %s to that size first", share.Ref(), snap.Name, cairn.FormatSize(snap.Size), share.Ref().Kind)
	}
	// A snapshot that the active replica has yet to take would capture the reverted data, instead
	// of the data that its creator wanted to save.
	for s := range tx.SnapshotsOf(c.ID) {
		if i := tx.Instance(s.ID, share.Active); s.Order > snap.Order && s.Status == cairn.StatusCreating && i != nil && i.Have != cairn.Present {
			return wrapf(cairn.ErrBusy, "%s: snapshot %s is not taken yet; wait for it, or delete it", share.Ref(), s.Name)
		}
	}
	return nil
}
