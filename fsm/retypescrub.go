package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// Without checksums, damage reads as data. So a volume leaves synchronous replication only after a
// scrub, which repairs the primary while the mirrors still exist. Until then the volume has its old
// type, and MirrorSet.NextType has the new one.

// dropsChecksums reports whether type t, which may be nil, would end checksums that the share has. A
// conversion that has not started has none yet.
func (v *View) dropsChecksums(s *cairn.Share, t *cairn.ShareType) bool {
	set := v.MirrorSet(s.ID)
	return set != nil && t != nil && v.EffectiveType(s, t).Replication != cairn.ReplicationSync && (!set.IsConverting() || !set.NeedsRescan)
}

// postponeUntilScrubbed validates the retype, and records it.
func (c *RetypeShare) postponeUntilScrubbed(tx *Tx, share *cairn.Share) error {
	if err := tx.ensureBuiltInType(c.Type); err != nil {
		return err
	}
	if err := tx.tryAndUndo(func() error { _, err := c.applyNow(tx); return err }); err != nil {
		return err
	}
	mirrors := slices.DeleteFunc(slices.Collect(tx.ReplicasOf(share.ID)), func(r *cairn.Replica) bool {
		return r.ID == share.Active || r.IsAsync || r.Want.Presence != cairn.Present
	})
	if len(mirrors) > 0 && !slices.ContainsFunc(mirrors, func(r *cairn.Replica) bool { return !tx.IsLost(r) }) {
		return wrapf(cairn.ErrPrecondition, "%s: needs a scrub before it gives up its checksums, and that waits for its lost mirrors; repair one, or first give it type %s and remove them", share.Ref(), cairn.LocalType)
	}
	id := tx.OfferedType(c.Type).ID()
	if tx.MirrorSet(share.ID).NextType != id {
		tx.cancelPostponedRetype(share.ID)
		tx.requestScrub(share.ID)
	}
	tx.setNextType(share.ID, id, c.DesiredReplicas)
	return nil
}

func (v *View) postponedRetype(t *cairn.Task) Command {
	set := v.MirrorSet(t.Share)
	if !v.hasPostponedRetype(t.Share) || awaitsScrub(set) {
		return nil
	}
	return &RetypeShare{Share: t.Share, Type: string(set.NextType), AnyType: true, DesiredReplicas: set.NextReplicas}
}

// applyAfterScrub applies a postponed retype, whose Type is an ID. checkCanDropChecksums rejects it
// if the scrub has left damage.
func (c RetypeShare) applyAfterScrub(tx *Tx) error {
	t := tx.TypeByID(cairn.TypeID(c.Type))
	if t == nil {
		return wrapf(cairn.ErrNotFound, "%s: its new type was deleted meanwhile", tx.Share(c.Share).Ref())
	}
	c.Type = t.Name
	tx.setNextType(c.Share, "", 0)
	_, err := c.applyNow(tx)
	return err
}

func (tx *Tx) setNextType(id cairn.ShareID, next cairn.TypeID, replicas int64) {
	if old := tx.MirrorSet(id); old != nil && (old.NextType != next || old.NextReplicas != replicas) {
		set := *old
		set.NextType, set.NextReplicas = next, replicas
		putRow(tx, tx.mirrorSets, &set)
		tx.markTasksDirty(string(id))
	}
}

// NextType returns the type that a volume gets after its scrub, or nil.
func (v *View) NextType(id cairn.ShareID) *cairn.ShareType {
	if !v.hasPostponedRetype(id) {
		return nil
	}
	return v.TypeByID(v.MirrorSet(id).NextType)
}

func (v *View) hasPostponedRetype(id cairn.ShareID) bool {
	set := v.MirrorSet(id)
	return set != nil && set.NextType != ""
}

// cancelPostponedRetype lets a newer request replace one that still waits for its scrub.
func (tx *Tx) cancelPostponedRetype(id cairn.ShareID) {
	if !tx.hasPostponedRetype(id) {
		return
	}
	tx.setNextType(id, "", 0)
	for _, task := range slices.Collect(scanIndex(tx.running, runningByOwner, ownerKey(id)+ownerKey(cairn.TaskRetype))) {
		tx.endTask(task, cairn.TaskCancelled, cairn.Fault{})
	}
}

func (tx *Tx) abortRetype(task *cairn.Task, state cairn.TaskState, fault cairn.Fault) {
	tx.setNextType(task.Share, "", 0)
	tx.withdrawEncryption(task.Share)
	tx.endTask(task, state, fault)
}

func (tx *Tx) stopRetype(task *cairn.Task, c *StopTask) error {
	if !tx.hasPostponedRetype(task.Share) && tx.EncryptionOf(task.Share).Stage != cairn.EncryptionRequested {
		return notCancellableError(task)
	}
	return tx.cancelByAborting(task, c)
}
