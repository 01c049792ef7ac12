package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
)

// A retype encrypts a synchronous volume in place; internal/block/crypt/DESIGN.md has the protocol.
// All replicas are in sync when it starts and when it ends. So each replica that can be promoted, even
// by force, has the base while the volume needs it, and no plaintext afterwards.

// EncryptionOf returns the state of a share's encryption in place.
func (v *View) EncryptionOf(id cairn.ShareID) cairn.EncryptionState {
	if set := v.MirrorSet(id); set != nil {
		return set.Encryption
	}
	return cairn.EncryptionState{}
}

func (tx *Tx) setEncryption(id cairn.ShareID, e cairn.EncryptionState) {
	set := *tx.MirrorSet(id)
	set.Encryption = e
	putRow(tx, tx.mirrorSets, &set)
	tx.markTasksDirty(string(id))
}

// EncryptsInPlace reports whether a retype to t, which may be nil, would encrypt the share's volume.
func (v *View) EncryptsInPlace(s *cairn.Share, t *cairn.ShareType) bool {
	return t != nil && t.IsEncrypted() && !s.IsEncrypted() && v.MirrorSet(s.ID) != nil
}

// requestEncryption validates a retype, and requests its base.
func (c *RetypeShare) requestEncryption(tx *Tx, share *cairn.Share) error {
	t := tx.Type(c.Type)
	if err := c.checkCanEncrypt(tx, share, t); err != nil {
		return err
	}
	keyed := *share
	if err := tx.giveNewKey(&keyed, c.Key); err != nil {
		return err
	}
	if err := tx.tryAndUndo(func() error { return c.applyWithKey(tx, keyed.Key) }); err != nil {
		return err
	}
	base := cairn.Snapshot{
		ID: c.Base, Share: share.ID, Name: "before-encryption-" + time.Unix(0, tx.meta.At).UTC().Format("20060102-150405"),
		Description: "Not encrypted. It is deleted when the encryption is complete.",
	}
	if tx.Snapshot(base.ID) != nil || tx.SnapshotByName(share.ID, base.Name) != nil {
		return wrapf(cairn.ErrBusy, "%s: still has snapshot %s; try again in a moment", share.Ref(), base.Name)
	}
	if err := cmp.Or(tx.checkSnapshot(&base), tx.checkSnapshotsSupported(share), checkComplete(share)); err != nil {
		return err
	}
	if err := tx.addSnapshot(share, &base); err != nil {
		return fmt.Errorf("%s: needs a snapshot while it is being encrypted: %w", share.Ref(), err)
	}
	tx.setEncryption(share.ID, cairn.EncryptionState{Stage: cairn.EncryptionRequested, Base: base.ID, Key: keyed.Key, Type: t.ID(), Since: tx.meta.At})
	return nil
}

func (c *RetypeShare) checkCanEncrypt(tx *Tx, share *cairn.Share, t *cairn.ShareType) error {
	if err := tx.CheckLocks(share.ID, cairn.TaskRetype); err != nil {
		return err
	}
	switch minCopies, _ := t.MinCopies(); { // A stored type is valid.
	case c.Task != "":
		return wrapf(cairn.ErrPrecondition, "%s: cannot move while it is being encrypted; use an encrypted type that fits its pools, or move it first", share.Ref())
	case c.Mirrors != nil || c.DesiredReplicas != 0 || tx.CountReplicas(share) < minCopies:
		return wrapf(cairn.ErrPrecondition, "%s: type %s would add replicas, which would receive its plaintext; first encrypt it with a type that needs no more replicas", share.Ref(), t.Name)
	case !t.Snapshots:
		return wrapf(cairn.ErrPrecondition, "%s: needs a snapshot while it is being encrypted, and type %s offers none", share.Ref(), t.Name)
	case share.IsCachedImage:
		return wrapf(cairn.ErrNotSupported, "%s: belongs to the image cache, which cannot be encrypted", share.Ref())
	case !share.Fault.Healthy():
		return wrapf(cairn.ErrPrecondition, "%s: cannot be encrypted while it has a fault: %s", share.Ref(), share.Fault.Message)
	case len(tx.MirrorSet(share.ID).Scrub.Damage) > 0:
		return wrapf(cairn.ErrPrecondition, "%s: has damaged blocks, which cannot be encrypted; repair them, and scrub it", share.Ref())
	}
	for _, task := range tx.RunningTasksOf(share.ID) {
		if !OperationOf(task.Kind).canRunWhileEncrypting {
			return tx.busyError(share, task)
		}
	}
	// A snapshot that is taken after the base would be partly encrypted.
	for i := range tx.InstancesOn(share.Active) {
		if snap := tx.Snapshot(i.Snapshot); i.Want == cairn.Present && (snap == nil || snap.Status == cairn.StatusCreating) {
			return wrapf(cairn.ErrBusy, "%s: a snapshot or a copy of it is being created; try again afterwards", share.Ref())
		}
	}
	return tx.checkAllInSync(share)
}

func (v *View) checkAllInSync(share *cairn.Share) error {
	for r := range v.ReplicasOf(share.ID) {
		switch {
		case r.Want.Presence != cairn.Present:
		case r.IsAsync:
			return wrapf(cairn.ErrPrecondition, "%s: has an asynchronous standby in pool %s; remove it, and add it again after the encryption", share.Ref(), v.poolLabelByID(r.Pool))
		case r.State == cairn.ReplicaOutOfSync:
			return wrapf(cairn.ErrBusy, "%s: its replica in pool %s is not in sync; wait for it, or remove it", share.Ref(), v.poolLabelByID(r.Pool))
		}
	}
	if v.lacksCopies(share.ID) || v.MirrorSet(share.ID).IsConverting() {
		return wrapf(cairn.ErrBusy, "%s: has too few replicas in sync; wait for them", share.Ref())
	}
	return nil
}

// applyWithKey gives the share a key, and then the type.
func (c *RetypeShare) applyWithKey(tx *Tx, key cairn.VolumeKeyID) error {
	row := *tx.Share(c.Share)
	row.Key = key
	putRow(tx, tx.shares, &row)
	_, err := c.applyNow(tx)
	return err
}

func (v *View) checkAllowedWhileEncrypting(s *cairn.Share, kind cairn.TaskKind) error {
	if v.EncryptionOf(s.ID).IsPending() && !OperationOf(kind).canRunWhileEncrypting {
		return beingEncryptedError(s)
	}
	return nil
}

func beingEncryptedError(s *cairn.Share) error {
	return wrapf(cairn.ErrBusy, "%s: is being encrypted; try again when its retype is complete", s.Ref())
}

// checkNotBase protects the snapshot without which a volume cannot be read.
func (v *View) checkNotBase(snap *cairn.Snapshot) error {
	if e := v.EncryptionOf(snap.Share); e.IsPending() && e.Base == snap.ID {
		return wrapf(cairn.ErrInUse, "%s: %s needs it while it is being encrypted, and deletes it afterwards", snap.Ref(), v.Share(snap.Share).Ref())
	}
	return nil
}

// AdvanceEncryption is a primary's report on the encryption of its volume.
type AdvanceEncryption struct {
	Node    cairn.NodeID
	Replica cairn.ReplicaID
	Base    cairn.SnapshotID
	// From is the stage that the report is about.
	From cairn.EncryptionStage
	// IsDone ends that stage. Term must then be current, so that a new term fences the command.
	IsDone  bool
	Term    uint64
	Percent int64
	// Fault fails the retype in the first stage, and only delays it in the second.
	Fault cairn.Fault
}

func (*AdvanceEncryption) opCode() Op                  { return OpAdvanceEncryption }
func (c *AdvanceEncryption) idempotencyTarget() string { return "replica/" + string(c.Replica) }

func (c *AdvanceEncryption) apply(tx *Tx) (string, error) {
	primary, set, err := tx.findPrimary(c.Node, c.Replica)
	if err != nil {
		return "", err
	}
	share, e := tx.Share(primary.Share), set.Encryption
	if !e.IsPending() || e.Stage != c.From || e.Base != c.Base || c.IsDone && (c.Term != set.Term || !tx.CanLead(primary)) {
		return "", wrapf(cairn.ErrStale, "%s: its encryption or its primary has changed", share.Ref())
	}
	fault := c.Fault
	fault.Message = truncateMessage(fault.Message)
	switch {
	case c.IsDone && e.Stage == cairn.EncryptionRequested:
		if err := tx.withSavepoint(func() error { return tx.startEncryption(share, e) }); err != nil {
			// The texts of errors are not frozen.
			tx.failEncryption(share, cairn.Fault{Code: cairn.FaultPrecondition, Message: "a replica has fallen out of sync, or the new type no longer fits"})
		}
	case c.IsDone:
		return string(c.Replica), tx.finishEncryption(share, e)
	case e.Stage == cairn.EncryptionRequested:
		tx.failEncryption(share, fault)
	default:
		e.Percent, e.Fault = min(max(c.Percent, 0), 100), tx.mergeFault(e.Fault, fault)
		tx.setEncryption(share.ID, e)
	}
	return string(c.Replica), nil
}

// startEncryption gives the share its key and its type. All members have just taken the base.
func (tx *Tx) startEncryption(share *cairn.Share, e cairn.EncryptionState) error {
	t := tx.TypeByID(e.Type)
	if t == nil || !t.IsEncrypted() {
		return notFoundError(cairn.KindType, e.Type)
	}
	if err := tx.checkAllInSync(share); err != nil {
		return err
	}
	tx.setEncryption(share.ID, cairn.EncryptionState{}) // It would reject the retype.
	if err := (&RetypeShare{Share: share.ID, Type: t.Name, AnyType: true}).applyWithKey(tx, e.Key); err != nil {
		return err
	}
	tx.setEncryption(share.ID, cairn.EncryptionState{Stage: cairn.EncryptionRunning, Base: e.Base, Since: e.Since})
	// A failover before the reports of the replicas would otherwise delete the base.
	for _, old := range slices.Collect(tx.InstancesOf(e.Base)) {
		if row := *old; row.Want == cairn.Present {
			row.Have, row.Fault = cairn.Present, cairn.Fault{}
			putRow(tx, tx.instances, &row)
		}
	}
	tx.updateSnapshotStatuses(tx.Share(share.ID))
	return nil
}

// CheckCanFinishEncryption returns why a volume must retain its base although its primary has no
// plaintext, or nil. A replica has recorded the key by the time that it is settled.
func (v *View) CheckCanFinishEncryption(share *cairn.Share) error {
	if share.Deleted() {
		return wrapf(cairn.ErrPrecondition, "%s: is being deleted", share.Ref())
	}
	for r := range v.ReplicasOf(share.ID) {
		if r.Want.Presence == cairn.Present && !r.Settled() {
			return wrapf(cairn.ErrBusy, "%s: its replica in pool %s has not reported yet", share.Ref(), v.poolLabelByID(r.Pool))
		}
	}
	return v.checkAllInSync(share)
}

func (tx *Tx) finishEncryption(share *cairn.Share, e cairn.EncryptionState) error {
	if err := tx.CheckCanFinishEncryption(share); err != nil {
		return err
	}
	tx.setEncryption(share.ID, cairn.EncryptionState{Stage: cairn.EncryptionComplete, Base: e.Base, Since: tx.meta.At})
	tx.emitEvent("share.encrypted", share.Project, share.Ref(), share.Name)
	// A base that is locked or in use stays, like any older snapshot.
	if !tx.tryDeleteSnapshot(e.Base) && tx.Snapshot(e.Base) != nil {
		snap := *tx.Snapshot(e.Base)
		snap.Description = "Not encrypted. It was locked or in use when the encryption was complete."
		putRow(tx, tx.snapshots, &snap)
		tx.emitEvent("share.encrypted/kept", share.Project, share.Ref(), share.Name, snap.Name)
	}
	tx.updateAllDesiredStates(share.ID, nil)
	return nil
}

func (tx *Tx) tryDeleteSnapshot(id cairn.SnapshotID) bool {
	return tx.withSavepoint(func() error { _, err := (&DeleteSnapshot{ID: id}).apply(tx); return err }) == nil
}

// failEncryption fails the retype of a volume that is still plain.
func (tx *Tx) failEncryption(share *cairn.Share, why cairn.Fault) {
	why.Code, why.Message, why.At = cmp.Or(why.Code, cairn.FaultUnknown), "its encryption has not started: "+why.Message+"; try again", tx.meta.At
	tx.withdrawEncryption(share.ID)
	tx.emitEvent("share.retype_failed", share.Project, share.Ref(), share.Name, share.Type, why.Message)
	for _, task := range slices.Collect(scanIndex(tx.running, runningByOwner, ownerKey(share.ID)+ownerKey(cairn.TaskRetype))) {
		tx.endTask(task, cairn.TaskFailed, why)
	}
}

// withdrawEncryption undoes a request whose volume is still plain, if there is one.
func (tx *Tx) withdrawEncryption(id cairn.ShareID) {
	if e := tx.EncryptionOf(id); e.Stage == cairn.EncryptionRequested {
		tx.setEncryption(id, cairn.EncryptionState{})
		tx.dropKeyIfUnused(e.Key)
		tx.tryDeleteSnapshot(e.Base)
		tx.updateAllDesiredStates(id, nil)
	}
}

// failEncryptionWithoutBase reacts to the removal of a snapshot that may be a base which is being taken.
func (tx *Tx) failEncryptionWithoutBase(snap *cairn.Snapshot, isKeyNeeded bool) {
	e := tx.EncryptionOf(snap.Share)
	if e.Stage != cairn.EncryptionRequested || e.Base != snap.ID {
		return
	}
	if isKeyNeeded {
		e.Key = ""
		tx.setEncryption(snap.Share, e)
	}
	tx.failEncryption(tx.Share(snap.Share), cairn.Fault{Code: cairn.FaultMissing, Message: "its snapshot could not be taken on all replicas"})
}

// abandonEncryption releases the base of a share that is being deleted for good.
func (tx *Tx) abandonEncryption(id cairn.ShareID) {
	if tx.withdrawEncryption(id); tx.EncryptionOf(id).IsPending() {
		tx.setEncryption(id, cairn.EncryptionState{})
	}
}

// adoptEncryption continues with what the pool records about an orphan that was encrypted in place.
func (f *Found) adoptEncryption(tx *Tx, id cairn.ShareID) {
	if f.Base == "" {
		return
	}
	e := cairn.EncryptionState{Stage: cairn.EncryptionComplete, Base: f.Base, Since: tx.meta.At}
	if f.IsEncrypting {
		e.Stage = cairn.EncryptionRunning
	}
	tx.setEncryption(id, e)
}

// keyOfSnapshot returns the key of an orphan's snapshot. Only the time in its ID tells whether it is
// older than an encryption in place.
func (f *Found) keyOfSnapshot(snap FoundSnapshot) (_ cairn.VolumeKeyID, isUncertain bool) {
	switch {
	case f.Base == "":
		return f.Key, false
	case snap.CutAt == 0:
		return f.Key, true
	case snap.ID <= f.Base:
		return "", false
	}
	// A failover may have preserved it during the encryption. Such IDs are not UUIDs of version 7.
	const versionIndex = 14
	return f.Key, f.IsEncrypting || len(snap.ID) <= versionIndex || snap.ID[versionIndex] != '7'
}

// WasRecovered reports whether a replica's share has been through a restore or recovery of the state.
func WasRecovered(r *cairn.Replica) bool { return r.Epoch >= restoreEpochJump }

func describeEncryption(e cairn.EncryptionState) string {
	return fmt.Sprintf("%s: %d%%", stepEncrypting, e.Percent)
}

const stepEncrypting = "encrypting"

func (v *View) encryptionConditions(s *cairn.Share) []cairn.Condition {
	e := v.EncryptionOf(s.ID)
	if e.Stage != cairn.EncryptionRunning {
		return nil
	}
	message := fmt.Sprintf("its encryption has covered %d%%, and it gets no snapshots or backups meanwhile", e.Percent)
	if !e.Fault.Healthy() {
		message += "; it cannot continue: " + e.Fault.Message
	} else if e.Percent == 100 {
		message += "; it waits until all replicas are in sync"
	}
	return []cairn.Condition{{Health: cairn.HealthDegraded, Reason: cairn.ReasonEncrypting, Since: e.Since, Message: message}}
}
