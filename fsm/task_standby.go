package fsm

import (
	"cmp"
	"slices"

	"github.com/cairn-storage/cairn"
)

func addReplicaOperation() *Operation {
	return &Operation{
		Kind:      cairn.TaskAddReplica,
		Runner:    RunByReplicas,
		Steps:     []string{string(cairn.ReplicaOutOfSync)},
		Activity:  "adding a replica",
		requests:  []Command{&AddReplica{}},
		succeeds:  "the standby is in sync",
		noReturn:  "none",
		effect:    changesInPlace,
		lock:      noLock(),
		progress:  (*View).deriveStandbyTaskState,
		receiver:  subjectReplica,
		waitsFor:  (*View).waitsForReceiver,
		permanent: permanentFaults{[]cairn.FaultCode{cairn.FaultUnsupport}, "fails, and the standby is removed unless it is corrupt or the request retains it"},
		abort:     (*Tx).abortAddReplica,
		cancel:    cancelByRequest("yes; the replica is removed", (*View).undoAddReplica),
		failover:  continuesAfterFailover(),

		canRunWhileEncrypting: true,
	}
}

func resyncOperation() *Operation {
	return &Operation{
		Kind:      cairn.TaskResync,
		Runner:    RunByReplicas,
		Steps:     []string{string(cairn.ReplicaOutOfSync), string(cairn.ReplicaInSync), string(cairn.ReplicaActive)},
		Activity:  "updating a replica",
		requests:  []Command{&ResyncReplica{}},
		succeeds:  "the standby is in sync",
		noReturn:  "the request",
		effect:    ignoresLocks,
		lock:      noLock(),
		progress:  (*View).deriveStandbyTaskState,
		receiver:  subjectReplica,
		waitsFor:  (*View).waitsForReceiver,
		permanent: permanentFaults{text: "fails if the standby is corrupt"},
		abort:     (*Tx).endTask,
		cancel:    cancellation{text: "no; remove the replica"},
		failover:  continuesAfterFailover(),
	}
}

func removeReplicaOperation() *Operation {
	return &Operation{
		Kind:      cairn.TaskRemoveReplica,
		Runner:    RunByReplicas,
		Steps:     []string{cairn.StepVerifying, "deleting"},
		Activity:  "removing a replica",
		Outcome:   "gone",
		requests:  []Command{&RemoveReplica{}},
		succeeds:  "the replica is gone or unreachable",
		noReturn:  "the end of its verification",
		effect:    ignoresLocks,
		lock:      noLock(),
		isRemoval: true,
		progress:  (*View).replicaRemovalProgress,
		describe:  (*View).describeDeletion,
		waitsFor:  (*View).waitsForSubjectReplica,
		permanent: permanentFaults{text: "fails if the replica may be the only good copy; otherwise retries, and a second request with force ends it, and the node is degraded until the data is deleted"},
		postponed: (*View).postponedRemoval,
		abort:     (*Tx).abortRemoval,
		cancel:    cancellation{"yes, while it is verifying", (*Tx).stopRemoval},
		failover:  continuesAfterFailover(),
	}
}

// abortAddReplica removes the new standby, unless its data may be needed.
func (tx *Tx) abortAddReplica(task *cairn.Task, state cairn.TaskState, fault cairn.Fault) {
	tx.endTask(task, state, fault)
	share, r := tx.Share(task.Share), tx.Replica(subjectReplica(task))
	if r == nil || share.Deleted() || !r.Corrupt.Healthy() || task.Params == retainParams || !tx.hasVersion(TaskFailuresVersion) {
		return
	}
	// A standby that cannot be removed stays, with its fault as a health condition.
	_ = tx.withSavepoint(func() error {
		_, err := (&RemoveReplica{Replica: r.ID}).apply(tx)
		return err
	})
}

func (v *View) postponedRemoval(t *cairn.Task) Command {
	r := v.Replica(subjectReplica(t))
	if !v.isRetained(subjectReplica(t)) || v.isVerifying(v.Share(t.Share), r) {
		return nil
	}
	// A move that was started and cancelled meanwhile has ended the verification.
	return &RemoveReplica{Replica: r.ID, VerifiesFirst: r.Verification.StartedAt == 0}
}

func (tx *Tx) abortRemoval(task *cairn.Task, state cairn.TaskState, fault cairn.Fault) {
	tx.resetVerification(subjectReplica(task), 0)
	tx.endTask(task, state, fault)
}

func (tx *Tx) stopRemoval(task *cairn.Task, c *StopTask) error {
	if !tx.isRetained(subjectReplica(task)) {
		return notCancellableError(task)
	}
	return tx.cancelByAborting(task, c)
}

func subjectReplica(t *cairn.Task) cairn.ReplicaID { return cairn.ReplicaID(t.Subject) }

func (*View) undoAddReplica(t *cairn.Task) Command { return &RemoveReplica{Replica: subjectReplica(t)} }

func (v *View) waitsForSubjectReplica(t *cairn.Task) string {
	if t.Step == cairn.StepVerifying {
		return v.nameVerification(v.Share(t.Share))
	}
	return v.nameNodesOf(v.Replica(subjectReplica(t)))
}

func (v *View) replicaRemovalProgress(t *cairn.Task, s *cairn.Share) derivedTaskState {
	if v.isRetained(subjectReplica(t)) && v.hasVersion(VerificationVersion) {
		return runningTaskState(cairn.StepVerifying, obstacleOf(v.Replica(subjectReplica(t))))
	}
	if r := v.Replica(subjectReplica(t)); r != nil && !v.canDeleteLater(s, r, "") {
		return runningTaskState(cairn.StatusDeleting, r.Have.Fault)
	}
	return derivedTaskState{state: cairn.TaskSucceeded}
}

// MaxReplicas is the maximum number of replicas of a share.
const MaxReplicas = 8

// AddReplica adds a standby to a share. The standby receives the data and existing snapshots from
// the active replica.
type AddReplica struct {
	Share   cairn.ShareID
	Replica Placement
	// Annotations is a pointer so that the command stays comparable, as it was released.
	Annotations *map[string]string `since:"8"`
	// IsAsync adds an asynchronous standby to a synchronous volume. Other shares ignore it.
	IsAsync bool `since:"8"`
	// RetainOnFailure leaves the removal of a failed standby to the user.
	RetainOnFailure bool `since:"9"`
	// IsRepair rejects the command unless the share lacks a replica.
	IsRepair bool `since:"9"`
	// IsPinned is set if a user chose the zone or pool.
	IsPinned bool `since:"9"`
	// Replaces names a lost standby that MoveShare cannot rebuild, because a share has one move at a
	// time. The desired number does not rise, so that standby becomes surplus.
	Replaces cairn.ReplicaID `since:"9"`
}

// retainParams is Task.Params for AddReplica.RetainOnFailure.
const retainParams = `{"retain":true}`

// RemoveReplica removes a standby. Without Force, it is rejected while the standby has data that no
// other replica has. With Force, the row of a standby on a down node is removed immediately. If
// that node returns, its object is an orphan, which the node logs for an operator to delete. The
// same applies to a standby whose node has failed to delete it.
type RemoveReplica struct {
	Replica cairn.ReplicaID
	Force   bool
	// VerifiesFirst postpones the removal until the remaining data is verified, unless Force is set.
	VerifiesFirst bool `since:"11"`
}

// ResyncReplica makes a standby synchronize now instead of at the end of its interval. A corrupt
// standby is copied again in full.
type ResyncReplica struct{ Replica cairn.ReplicaID }

func (*AddReplica) opCode() Op                  { return OpAddReplica }
func (c *AddReplica) idempotencyTarget() string { return "share/" + string(c.Share) + "/replica" }

func (*RemoveReplica) opCode() Op                  { return OpRemoveReplica }
func (c *RemoveReplica) idempotencyTarget() string { return "replica/" + string(c.Replica) }

func (*ResyncReplica) opCode() Op                  { return OpResyncReplica }
func (c *ResyncReplica) idempotencyTarget() string { return "replica/" + string(c.Replica) }

func (c *AddReplica) apply(tx *Tx) (string, error) {
	if err := checkID(cairn.KindReplica, c.Replica.ID); err != nil {
		return "", err
	}
	share, err := tx.shareIfStandbyCanBeAdded(c.Share, cairn.TaskAddReplica)
	if err != nil {
		return "", err
	}
	replicas := slices.Collect(tx.ReplicasOf(c.Share))
	switch {
	case !tx.OffersReplicas(tx.Type(share.Type)):
		return "", wrapf(cairn.ErrNotSupported, "%s: type %s does not offer replicas", share.Ref(), share.Type)
	case c.IsRepair && share.LacksReplicasSince == 0:
		return "", wrapf(cairn.ErrStale, "%s: lacks no replica", share.Ref())
	case len(replicas) >= MaxReplicas && !c.IsRepair:
		return "", wrapf(cairn.ErrPrecondition, "%s: already has %d replicas", share.Ref(), len(replicas))
	case c.IsAsync && tx.EncryptionOf(share.ID).IsPending():
		return "", beingEncryptedError(share)
	case tx.IsMovingAcrossDrivers(share):
		return "", wrapf(cairn.ErrBusy, "%s: is moving to a pool with another driver; add the replica after the move", share.Ref())
	}
	isPinned := c.IsPinned || c.IsRepair && tx.LacksOnlyOffSiteStandbys(share)
	if err := tx.addStandby(share, c.Replica, nil); err != nil {
		return "", err
	}
	if err := c.recordPurpose(tx, share, isPinned); err != nil {
		return "", err
	}
	if c.Annotations != nil {
		if _, err := (&Annotate{ID: string(c.Replica.ID), Set: *c.Annotations}).apply(tx); err != nil {
			return "", err
		}
	}
	tx.emitEvent("replica.adding", share.Project, cairn.Ref{Kind: cairn.KindReplica, ID: string(c.Replica.ID)}, share.Name, tx.poolLabelByID(c.Replica.Pool))
	return string(c.Replica.ID), nil
}

// addStandby creates the rows of a new standby. replaces is the replica that it will replace in a
// move, or nil.
func (tx *Tx) addStandby(share *cairn.Share, where Placement, replaces *cairn.Replica) error {
	// A standby is filled from sync points.
	if err := tx.CheckCanQuiesce(share); err != nil && tx.hasVersion(TaskFailuresVersion) {
		return err
	}
	row := &cairn.Replica{
		Role: cairn.RoleStandby, State: cairn.ReplicaOutOfSync, Epoch: tx.Replica(share.Active).Epoch,
		Want: cairn.ReplicaWant{Presence: cairn.Present, Size: share.Size}, IsAsync: replaces != nil && replaces.IsAsync,
		IsPinned: replaces != nil && replaces.IsPinned,
	}
	if tx.TaskNeedsMirror(share) {
		row.Want.Size = tx.reservedSize(share)
	}
	if err := tx.placeReplica(share, where, row, replaces); err != nil {
		return err
	}
	tx.addSnapshotInstances(row)
	return nil
}

// addSnapshotInstances requests the share's replicated snapshots on a new standby.
func (tx *Tx) addSnapshotInstances(row *cairn.Replica) {
	for snap := range tx.SnapshotsOf(row.Share) {
		if !snap.Diverged && snap.Status != cairn.StatusDeleting {
			putRow(tx, tx.instances, &cairn.SnapshotInstance{Snapshot: snap.ID, Replica: row.ID, Want: cairn.Present, Have: cairn.Absent})
		}
	}
}

func (c *RemoveReplica) apply(tx *Tx) (string, error) {
	row := tx.Replica(c.Replica)
	if row == nil {
		return "", notFoundError(cairn.KindReplica, c.Replica)
	}
	share, isNodeDown := tx.Share(row.Share), tx.Node(row.Node).State == cairn.NodeDown
	switch {
	case share.Active == c.Replica:
		return "", wrapf(cairn.ErrPrecondition, "%s: is the active replica of %s; promote another one first, or delete the %s", row.Ref(), share.Ref(), share.Ref().Kind)
	case tx.isPromotionTarget(row), row.Want.IsConversionTarget && row.Want.Presence == cairn.Present:
		return "", tx.busyError(share, tx.Task(share.ID))
	case c.Force && (isNodeDown || HasFailedDeletion(row) && tx.hasVersion(TaskFailuresVersion)):
		tx.giveUpReplica(row)
		tx.finishStandbyRemoval(tx.Share(share.ID), row)
		return string(c.Replica), nil
	case row.Want.Presence != cairn.Present:
		return string(c.Replica), nil
	case c.Force && tx.isVerifiedByMove(row): // The move ends with the removal.
	case tx.isMoveSourceOrTarget(row):
		return "", cairn.CauseMoving.Wrap(wrapf(cairn.ErrBusy, "%s: %s is moving to or from it; wait for the move, or cancel it", row.Ref(), share.Ref()),
			share.Ref(), share.Project)
	case tx.isServerMovingTo(share, row.Node):
		return "", tx.checkServerNotMoving(share)
	case !c.Force && row.Want.Keep != (cairn.Divergence{}) && !tx.HasOnlyCopyOfDivergedSnapshot(row):
		node, state := tx.Node(row.Node).Name, "has not reported yet"
		if isNodeDown {
			state = "is down"
		} else if fault := row.Have.Fault; !fault.Healthy() && tx.hasVersion(HistoryVersion) {
			return "", wrapf(cairn.ErrInUse, "%s: may have writes of %s that no other replica has, and cannot preserve them (%s); repair its pool or free space there", row.Ref(), share.Ref(), fault.Message)
		}
		return "", cairn.CauseMayHaveDiverged.Wrap(wrapf(cairn.ErrInUse, "%s: node %s %s, so it is unknown whether it has writes of %s that were not replicated; wait for the node",
			row.Ref(), node, state, share.Ref()), node)
	case !c.Force:
		if err := cmp.Or(tx.checkNoUniqueData(share, row), tx.checkCanRemoveMirror(share, row)); err != nil {
			return "", err
		}
		if c.VerifiesFirst && tx.needsVerification(share, row) && tx.cloneInProgressFrom(row) == nil {
			if !tx.isVerifying(share, row) {
				tx.startVerification(row)
			}
			return string(c.Replica), nil
		}
		if err := tx.checkNotOnlyGoodCopy(share, row); err != nil {
			return "", err
		}
	}
	tx.giveUpReplica(row)
	return string(c.Replica), tx.removeStandby(tx.Share(share.ID), row)
}

// HasFailedDeletion reports whether the replica's node has tried in vain to delete it.
func HasFailedDeletion(r *cairn.Replica) bool {
	return r.Want.Presence == cairn.Absent && r.Have.Generation == r.Generation && !r.Have.Fault.Healthy()
}

// checkNoUniqueData returns an error if the replica has, or may have, data that no other replica
// has.
func (v *View) checkNoUniqueData(share *cairn.Share, row *cairn.Replica) error {
	if err := v.checkNoLastLockedCopy(row); err != nil {
		return err
	}
	if v.hasDivergedData(row) {
		return cairn.CauseDiverged.Wrap(wrapf(cairn.ErrInUse, "%s: has data of %s that no other replica has; copy what you need from its diverged snapshots, and delete them", row.Ref(), share.Ref()),
			share.Ref(), share.Project)
	}
	if !v.isRecovering(share) {
		return nil
	}
	for snap := range v.SnapshotsOf(share.ID) {
		if v.replicaHasUsableSnapshot(row.ID, snap.ID) && !v.replicaHasUsableSnapshot(share.Active, snap.ID) {
			return wrapf(cairn.ErrInUse, "%s: may have the only copy of snapshot %s; wait until %s is served again", row.Ref(), snap.Name, share.Ref())
		}
	}
	if v.hasVersion(HistoryVersion) {
		return wrapf(cairn.ErrInUse, "%s: may have the newest data; wait until %s is served again", row.Ref(), share.Ref())
	}
	return nil
}

// removeStandby starts to remove a standby, unless a share is being created from one of its
// snapshots.
func (tx *Tx) removeStandby(share *cairn.Share, row *cairn.Replica) error {
	if clone := tx.cloneInProgressFrom(row); clone != nil {
		return wrapf(cairn.ErrInUse, "%s: %s is being created from a snapshot on it", row.Ref(), clone.Ref())
	}
	tx.requestStandbyDeletion(share, row)
	return nil
}

// cloneInProgressFrom returns a share that is being created from a snapshot on the replica, or nil.
func (v *View) cloneInProgressFrom(r *cairn.Replica) *cairn.Share {
	for i := range v.InstancesOn(r.ID) {
		for clone := range v.SharesFrom(i.Snapshot) {
			if clone.Status == cairn.StatusCreating && v.Replica(clone.Active).Want.SourceReplica == r.ID {
				return clone
			}
		}
	}
	return nil
}

// hasDivergedData reports whether the replica has, or may have, diverged data that no other replica
// has.
func (v *View) hasDivergedData(r *cairn.Replica) bool {
	isPreservingSyncPoint := r.Role == cairn.RoleStandby && r.Want.Back != (cairn.Divergence{})
	return r.Want.Keep != (cairn.Divergence{}) || isPreservingSyncPoint || v.HasOnlyCopyOfDivergedSnapshot(r)
}

// HasOnlyCopyOfDivergedSnapshot reports whether removing the replica would destroy a diverged snapshot.
func (v *View) HasOnlyCopyOfDivergedSnapshot(r *cairn.Replica) bool {
	for i := range v.InstancesOn(r.ID) {
		if snap := v.Snapshot(i.Snapshot); snap != nil && snap.Diverged && v.isOnlyCopyOfSnapshot(i) {
			return true
		}
	}
	return false
}

// isOnlyCopyOfSnapshot reports whether no other replica has, or will receive, the instance's
// snapshot.
func (v *View) isOnlyCopyOfSnapshot(instance *cairn.SnapshotInstance) bool {
	for i := range v.InstancesOf(instance.Snapshot) {
		if i.Replica != instance.Replica && i.Want == cairn.Present {
			return false
		}
	}
	return true
}

// requestStandbyDeletion requests deletion of a standby and its snapshot instances. From then on no
// operation waits for the standby.
func (tx *Tx) requestStandbyDeletion(share *cairn.Share, old *cairn.Replica) {
	for _, i := range slices.Collect(tx.InstancesOn(old.ID)) {
		if snap := tx.Snapshot(i.Snapshot); snap != nil && snap.Status == cairn.StatusAvailable && tx.isOnlyCopyOfSnapshot(i) {
			tx.startSnapshotRemoval(snap, cairn.Absent)
			tx.emitEvent("snapshot.deleting/last", snap.Project, snap.Ref(), snap.Name)
		}
		wanted := *i
		wanted.Want = cairn.Absent
		putRow(tx, tx.instances, &wanted)
	}
	row := *old
	row.State = cairn.ReplicaOutOfSync
	row.Want.Presence, row.Want.Keep = cairn.Absent, cairn.Divergence{}
	row.Generation++
	putRow(tx, tx.replicas, &row)
	tx.markForRecount(share.ID)
	tx.recordLostReplica(share.ID)
	tx.emitEvent("replica.removing", share.Project, row.Ref(), share.Name, tx.poolLabel(tx.Pool(row.Pool)))
	tx.updateSnapshotStatuses(share)
	tx.finishResizeIfComplete(share.ID)
	tx.finishReplicationWait(share.ID)
}

// finishStandbyRemoval removes a standby's rows and resumes the operations that waited for it.
func (tx *Tx) finishStandbyRemoval(share *cairn.Share, row *cairn.Replica) {
	tx.dropReplica(share, row)
	event := "replica.removed"
	if HasFailedDeletion(row) && tx.hasVersion(failedPoolEventsVersion) {
		event = "replica.removed/undeleted"
	}
	tx.emitEventForShare(share.ID, event, share.Project, row.Ref(), share.Name, tx.poolLabel(tx.Pool(row.Pool)))
	tx.resumeAfterReplicaRemoval(share)
}

// resumeAfterReplicaRemoval completes the share's operations that were waiting only for a removed
// replica.
func (tx *Tx) resumeAfterReplicaRemoval(share *cairn.Share) {
	if tx.finishShareDeletion(share) {
		return
	}
	tx.recordLostReplica(share.ID)
	tx.finishRecovery(share.ID)
	tx.updateSnapshotStatuses(share)
	tx.finishResizeIfComplete(share.ID)
	tx.finishReplicationWait(share.ID)
	tx.updateRecycleBinState(share.ID)
}

// finishShareDeletion removes the rows of a deleting share once no replica has data left, and
// reports whether it did.
func (tx *Tx) finishShareDeletion(share *cairn.Share) bool {
	if share.Status != cairn.StatusDeleting {
		return false
	}
	for r := range tx.ReplicasOf(share.ID) {
		if r.Have.Presence == cairn.Present || !r.Settled() {
			return false
		}
	}
	active := tx.Replica(share.Active)
	tx.dropShare(share)
	tx.dropKeyIfUnused(share.Key)
	// Emit no event for a recycled share, which got its deletion event when it entered the recycle
	// bin.
	if share.Bin.Closed {
		return true
	}
	if active.Have.Presence == cairn.Released {
		tx.emitEvent("share.unmanaged", share.Project, share.Ref(), share.Name, active.Want.Release)
	} else {
		tx.emitEvent("share.deleted", share.Project, share.Ref(), share.Name)
	}
	return true
}

func (c *ResyncReplica) apply(tx *Tx) (string, error) {
	row := tx.Replica(c.Replica)
	switch {
	case row == nil:
		return "", notFoundError(cairn.KindReplica, c.Replica)
	case row.Role != cairn.RoleStandby:
		return "", wrapf(cairn.ErrPrecondition, "%s: is the active replica, which the others follow", row.Ref())
	case row.Want.Presence != cairn.Present:
		return "", wrapf(cairn.ErrPrecondition, "%s: is being removed", row.Ref())
	}
	if tx.hasVersion(corruptVersion) {
		for _, r := range []*cairn.Replica{row, tx.Replica(tx.Share(row.Share).Active)} {
			if node := tx.Node(r.Node); node.State != cairn.NodeUp {
				return "", wrapf(cairn.ErrPrecondition, "%s: cannot be updated, because node %s is down; it resumes when the node is back", row.Ref(), node.Name)
			}
		}
	}
	if !row.Corrupt.Healthy() {
		return string(c.Replica), tx.discardCorruptStandbyData(row)
	}
	tx.updateDesiredState(row, nil)
	return string(c.Replica), nil
}

func (v *View) deriveStandbyTaskState(t *cairn.Task, _ *cairn.Share) derivedTaskState {
	r := v.Replica(subjectReplica(t))
	switch {
	case r == nil || r.Want.Presence != cairn.Present:
		return failedTaskState(cairn.FaultMissing, "the replica was removed meanwhile")
	case !r.Corrupt.Healthy() && !r.Want.Discard:
		return failedTaskState(cairn.FaultCorrupt, "%s", r.Corrupt.Message)
	}
	return runningTaskState(r.DisplayState(), r.Have.Fault).succeedIf(r.DisplayState() != cairn.ReplicaOutOfSync && (t.Kind == cairn.TaskAddReplica || r.Settled()))
}

func (c *AddReplica) task(tx *Tx, id string) taskSpec {
	spec := tx.newShareTaskSpec(cairn.TaskAddReplica, c.Share, id)
	if c.RetainOnFailure {
		spec.Params = retainParams
	}
	return spec
}

func (c *ResyncReplica) task(tx *Tx, id string) taskSpec {
	return tx.newShareTaskSpec(cairn.TaskResync, tx.Replica(c.Replica).Share, id)
}

func (c *RemoveReplica) taskBeforeRemoval(tx *Tx) taskSpec {
	r := tx.Replica(c.Replica)
	if r == nil {
		return taskSpec{}
	}
	return tx.newShareTaskSpec(cairn.TaskRemoveReplica, r.Share, string(r.ID))
}
