package fsm

import (
	"cmp"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
)

func revertOperation() *Operation {
	return &Operation{
		Kind:        cairn.TaskRevert,
		Runner:      RunByReplicas,
		Steps:       []string{"reverting", cairn.StepReplicating},
		Activity:    "reverting",
		Outcome:     "available",
		requests:    []Command{&RevertShare{}, &RevertGroup{}},
		succeeds:    "the reverted share is served, and its standbys have the data",
		noReturn:    "its nodes have checked it",
		effect:      changesInPlace,
		lock:        &lock{allows: changesRules | harmless},
		isExclusive: true,
		advance:     (*report).advanceCommittedRevert,
		waitsFor:    (*View).waitsForServingReplicas,
		permanent:   permanentFaults{[]cairn.FaultCode{cairn.FaultNoRevert}, "fails, like any fault of the check"},
		deadline:    &deadline{isGroupRevert, (*View).revertCheckTimeout, (*Tx).expireRevertCheck},
		abort:       (*Tx).endRevert,
		cancel:      cancellation{"yes", (*Tx).cancelRevert},
		failover:    failoverReaction{text: "fails during the check; later the new active replica repeats it", nodeDown: (*Tx).failRevertCheck, takeover: (*Tx).handOverRevert},
	}
}

// RevertShare reverts a share to one of its snapshots.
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
	if err := cmp.Or(tx.checkUnused(share), tx.checkSnapshotsDetached(share), tx.checkNoRequestedBackup(share)); err != nil {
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
		return wrapf(cairn.ErrPrecondition, "%s: snapshot %s is diverged; create a %s from it instead", share.Ref(), snap.Name, share.Ref().Kind)
	case snap.IsPartlyEncrypted:
		return wrapf(cairn.ErrPrecondition, "%s: snapshot %s may be only partly encrypted, so it cannot be read", share.Ref(), snap.Name)
	case snap.Key != share.Key:
		return wrapf(cairn.ErrPrecondition, "%s: is encrypted, and snapshot %s is not; create a %s from it instead", share.Ref(), snap.Name, share.Ref().Kind)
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

// A revert of a share, or of all members of a group, has two phases:
//
//	check    Want.Revert and Want.CheckOnly are set. Each node unexports its share and
//	         checks that it can revert. A fault, a node going down, a failover or an
//	         operator aborts the revert of all members.
//	commit   All nodes have passed, and one command clears CheckOnly for all members. From
//	         then on no member is served until its current active replica has reverted.
//	         The same command deletes the newer snapshots that a pool cannot retain.

// checkRevertIsPossible rejects a revert if a known fault would prevent the active replica from
// carrying it out.
func (tx *Tx) checkRevertIsPossible(share *cairn.Share, snap *cairn.Snapshot) error {
	if !tx.hasVersion(checkedRevertVersion) {
		return nil
	}
	switch share.Fault.Code {
	case cairn.FaultNodeDown, cairn.FaultPool, cairn.FaultMissing:
		return wrapf(cairn.ErrPrecondition, "%s: cannot be reverted now: %s; nothing was changed", share.Ref(), share.Fault.Message)
	}
	if i := tx.Instance(snap.ID, share.Active); i != nil && i.Fault.Code == cairn.FaultMissing {
		return wrapf(cairn.ErrPrecondition, "%s: cannot be reverted to snapshot %s: %s; nothing was changed", share.Ref(), snap.Name, i.Fault.Message)
	}
	return nil
}

// sharesInRevertCheckPhase returns the share, followed by the other group members whose reverts
// commit together with it. It returns nil unless the share's revert is in the check phase (the dry
// run).
func (tx *Tx) sharesInRevertCheckPhase(id cairn.ShareID) []*cairn.Share {
	task := tx.RunningRevert(id)
	if task == nil || !tx.Replica(tx.Share(id).Active).Want.CheckOnly {
		return nil
	}
	all := []*cairn.Share{tx.Share(id)}
	if task.Group == "" {
		return all
	}
	for s := range tx.Members(task.Group) {
		if other := tx.Task(s.ID); s.ID != id && other.Running() && other.Group == task.Group {
			all = append(all, s)
		}
	}
	return all
}

// advanceRevert commits or aborts a revert in its check phase, after a report about the share.
func (tx *Tx) advanceRevert(id cairn.ShareID) {
	all, passed := tx.sharesInRevertCheckPhase(id), true
	for _, s := range all {
		active := tx.Replica(s.Active)
		if active.Have.Generation == active.Generation && !active.Have.Fault.Healthy() {
			tx.abortRevert(s.ID, cairn.TaskFailed, active.Have.Fault)
			return
		}
		passed = passed && active.Settled() && active.Want.Keep == (cairn.Divergence{})
	}
	if !passed || len(all) == 0 {
		return
	}
	if err := tx.deleteSnapshotsForRevert(all); err != nil {
		tx.abortRevert(id, cairn.TaskFailed, cairn.Fault{Code: cairn.FaultInUse, Message: err.Error()})
		return
	}
	for _, s := range all {
		tx.updateDesiredState(tx.Replica(s.Active), func(w *cairn.ReplicaWant) { w.CheckOnly = false })
		tx.recordRollback(s.ID)
		tx.requestRescan(tx.Share(s.ID))
		tx.inheritDamage(s, s.ID, tx.Snapshot(tx.RunningRevert(s.ID).Snapshot))
	}
}

// abortRevert ends a revert that is still in its check phase (the dry run), on all group members.
// It reports whether such a revert was running.
func (tx *Tx) abortRevert(id cairn.ShareID, state cairn.TaskState, why cairn.Fault) bool {
	all := tx.sharesInRevertCheckPhase(id)
	for _, s := range all {
		fault := why
		if state == cairn.TaskFailed {
			if s.ID != id {
				fault.Message = all[0].Ref().String() + ": " + fault.Message
			}
			tx.emitEvent("share.revert_aborted", s.Project, s.Ref(), s.Name, fault.Message)
			fault.Message += "; nothing was changed"
		} else if s.ID != id {
			tx.emitTaskCancelled(s, cairn.TaskRevert)
		}
		tx.endTask(tx.Task(s.ID), state, tx.mergeFault(cairn.Fault{}, fault))
		tx.dispatchQueuedRules(s)
		tx.updateAllDesiredStates(s.ID, func(w *cairn.ReplicaWant) { w.Revert, w.CheckOnly = "", false })
	}
	return len(all) > 0
}

// canRejectRevert reports whether the active replica has found that its pool lacks the space for a
// user's revert. A revert that has deleted snapshots waits for the space instead.
func (r *report) canRejectRevert(task *cairn.Task) bool {
	return r.hasVersion(RejectRevertVersion) && r.replica.ID == r.share.Active && task.DeleteThrough == 0 &&
		OperationOf(task.Kind).IsPermanent(r.replica.Have.Fault.Code) && r.replica.Want.Revert == task.Snapshot
}

// rejectRevert fails the revert task, so that the share is served again with its unchanged data.
// The fault moves from the replica to the task.
func (r *report) rejectRevert(task *cairn.Task) {
	fault := r.replica.Have.Fault
	fault.Code = cairn.FaultNoSpace
	r.endTask(task, cairn.TaskFailed, fault)
	r.replica.Want.Revert, r.replica.Have.Fault, r.desiredChanged = "", cairn.Fault{}, true
	r.emitEvent("share.revert_rejected", r.share.Project, r.share.Ref(), r.share.Name, fault.Message)
}

// snapshotToResumeFrom returns the snapshot that a new active replica must start from. If a revert
// is running, the result is the revert's snapshot. Otherwise it is the argument "base", a sync
// point. If the replica lacks the revert's snapshot, the revert fails and the result is "base".
func (tx *Tx) snapshotToResumeFrom(share *cairn.Share, to *cairn.Replica, base cairn.SnapshotID) cairn.SnapshotID {
	task := tx.RunningRevert(share.ID)
	if task == nil {
		return base
	}
	if i := tx.Instance(task.Snapshot, to.ID); i != nil && i.Have == cairn.Present {
		return task.Snapshot
	}
	tx.endTask(task, cairn.TaskFailed, cairn.Fault{Code: cairn.FaultMissing, At: tx.meta.At, Message: "the replica that took over does not have the snapshot"})
	tx.emitEvent("share.revert_failed", share.Project, share.Ref(), share.Name)
	return base
}

// isRevertCommitted reports whether a revert is running that may have changed the share's data.
func (v *View) isRevertCommitted(share *cairn.Share) bool {
	return v.RunningRevert(share.ID) != nil && !v.Replica(share.Active).Want.CheckOnly
}

func (*RevertGroup) task(tx *Tx, id string) taskSpec {
	return tx.newGroupTaskSpec(cairn.TaskRevert, cairn.GroupID(id), tx.runningExclusiveTaskSpec)
}

// RunningRevert returns the task of a user's revert of the share, or nil.
func (v *View) RunningRevert(id cairn.ShareID) *cairn.Task {
	return v.runningExclusiveTask(id, cairn.TaskRevert)
}

func (r *report) advanceCommittedRevert(task *cairn.Task) bool {
	if r.canRejectRevert(task) {
		r.rejectRevert(task)
		return true
	}
	isServed := r.replica.ID == r.share.Active && r.isReplicaPresentAndHealthy() && r.replica.Want.Revert == "" && !r.desiredChanged
	if !isServed || r.lacksCopies(r.share.ID) {
		return false
	}
	if r.replicateOrSucceed(task) {
		r.stageDesiredStateChange(nil)
	}
	r.emitEvent("share.reverted", r.share.Project, r.share.Ref(), r.share.Name, r.Snapshot(task.Snapshot).Name)
	return true
}

func (tx *Tx) cancelRevert(task *cairn.Task, _ *StopTask) error {
	if !tx.abortRevert(task.Share, cairn.TaskCancelled, cairn.Fault{}) {
		return tx.halfDoneError(task)
	}
	tx.emitTaskCancelled(tx.Share(task.Share), task.Kind)
	return nil
}

// endRevert ends a revert in any phase, for a recovery of the cluster, which resets the replicas.
func (tx *Tx) endRevert(task *cairn.Task, state cairn.TaskState, fault cairn.Fault) {
	tx.endTask(task, state, fault)
	tx.dispatchQueuedRules(tx.Share(task.Share))
}

func (tx *Tx) failRevertCheck(task *cairn.Task, why cairn.Fault) {
	tx.abortRevert(task.Share, cairn.TaskFailed, why)
}

// handOverRevert lets the next active replica repeat a committed revert: see snapshotToResumeFrom.
func (tx *Tx) handOverRevert(task *cairn.Task, to *cairn.Replica) {
	if IsReplicating(task) {
		row := *task
		row.Step, row.Deadline = "", 0
		tx.updateTask(&row)
	}
	tx.failRevertCheck(task, cairn.Fault{Code: cairn.FaultNodeDown, Message: "node " + tx.Node(to.Node).Name + " took over meanwhile"})
}

// minRevertCheckRate is the slowest expected rate, in bytes per second, at which a node checks
// whether a revert can succeed.
const minRevertCheckRate = 8 << 20

// isGroupRevert selects the reverts with a deadline: one slow member keeps all others unexported.
func isGroupRevert(t *cairn.Task) bool { return t.Group != "" }

func (v *View) revertCheckTimeout(t *cairn.Task, pause time.Duration) time.Duration {
	share := v.Share(t.Share)
	if active := v.Replica(share.Active); !active.Want.CheckOnly || active.Settled() {
		return 0
	}
	return 10*pause + time.Duration(min(share.Size/minRevertCheckRate, 24*60*60))*time.Second
}

func (tx *Tx) expireRevertCheck(t *cairn.Task, after time.Duration) error {
	node := tx.Node(tx.Replica(tx.Share(t.Share).Active).Node)
	why := fmt.Sprintf("node %s did not finish its check within %s", node.Name, after)
	if !tx.abortRevert(t.Share, cairn.TaskFailed, cairn.Fault{Code: cairn.FaultTimeout, Message: why}) {
		return noDeadlineError(t)
	}
	return nil
}
