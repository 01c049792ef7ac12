package fsm

import (
	"cmp"
	"slices"

	"github.com/cairn-storage/cairn"
)

func extendOperation() *Operation {
	return &Operation{
		Kind:         cairn.TaskExtend,
		Runner:       RunByReplicas,
		Steps:        []string{"extending"},
		Activity:     "extending",
		Outcome:      "available",
		requests:     []Command{&SetSize{}},
		succeeds:     "every reachable replica that can grow has the size",
		noReturn:     "the primary of a synchronous volume has the size",
		effect:       changesInPlace,
		lock:         &lock{allows: changesRules | readsData | harmless},
		isExclusive:  true,
		needsMirrors: true,
		advance:      (*report).advanceExtension,
		onSuccess:    (*Tx).startNotification,
		waitsFor:     (*View).waitsForResize,
		permanent:    permanentFaults{[]cairn.FaultCode{cairn.FaultUnsupport}, "fails, unless the active replica has grown"},
		abort:        (*Tx).abortResize,
		cancel:       cancellation{"yes", (*Tx).cancelResize},
		failover:     continuesAfterFailover(),

		canRunWhileEncrypting: true,
	}
}

func shrinkOperation() *Operation {
	return &Operation{
		Kind:        cairn.TaskShrink,
		Runner:      RunByReplicas,
		Steps:       []string{"shrinking"},
		Activity:    "shrinking",
		Outcome:     "available",
		requests:    []Command{&SetSize{}},
		succeeds:    "every reachable replica has the size",
		noReturn:    "none",
		effect:      changesInPlace,
		lock:        &lock{allows: changesRules | readsData | harmless},
		isExclusive: true,
		advance:     (*report).advanceShrink,
		waitsFor:    (*View).waitsForResize,
		permanent:   permanentFaults{[]cairn.FaultCode{cairn.FaultDataLoss, cairn.FaultUnsupport}, "fails"},
		abort:       (*Tx).abortResize,
		cancel:      cancellation{"yes", (*Tx).cancelResize},
		failover:    continuesAfterFailover(),
	}
}

// SetSize extends or shrinks a share. Kind states the direction, so a request based on an outdated
// size never resizes the other way. An extension reserves quota and capacity immediately; a shrink
// releases them when it has finished.
type SetSize struct {
	ID     cairn.ShareID
	Kind   cairn.TaskKind
	Size   int64
	Task   cairn.TaskID
	Notify string `since:"9"` // see cairn.Task
	// CopyTo makes Task a conversion into that replica. See NeedsCopyToGrow.
	CopyTo Placement `since:"11"`
	// DeletesSnapshots lets that conversion delete the share's snapshots when its copy is durable.
	DeletesSnapshots bool `since:"11"`
}

// ResizeShare is like SetSize but infers the direction from the current size. It remains only for
// replaying old logs.
type ResizeShare struct {
	ID   cairn.ShareID
	Size int64
	Task cairn.TaskID
}

func (*SetSize) opCode() Op                  { return OpSetSize }
func (c *SetSize) idempotencyTarget() string { return "share/" + string(c.ID) }

func (*ResizeShare) opCode() Op                  { return OpResizeShare }
func (c *ResizeShare) idempotencyTarget() string { return "share/" + string(c.ID) }

func (c *ResizeShare) apply(tx *Tx) (string, error) {
	next := SetSize{ID: c.ID, Kind: cairn.TaskShrink, Size: c.Size, Task: c.Task}
	if share := tx.Share(c.ID); share != nil && c.Size > share.Size {
		next.Kind = cairn.TaskExtend
	}
	return next.apply(tx)
}

func (c *SetSize) apply(tx *Tx) (string, error) {
	if err := cairn.CheckSize(c.Size); err != nil {
		return "", err
	}
	if err := checkID(cairn.KindTask, c.Task); err != nil {
		return "", err
	}
	// Treat an unknown kind as an extension; checkResizeDirection rejects it below.
	kind := cairn.TaskExtend
	if c.Kind == cairn.TaskShrink {
		kind = c.Kind
	}
	share, err := tx.shareIfTaskCanStart(c.ID, kind)
	if err != nil {
		return "", err
	}
	if err := c.checkResizeDirection(share); err != nil {
		return "", err
	}
	// Reject the resize, because a pending copy of the share was created with the current size.
	if clone := tx.findCopyAwaitingSnapshot(share); clone != nil {
		return "", tx.copyInProgressError(share, clone)
	}
	if share.IsVolume() && c.Kind == cairn.TaskShrink {
		return "", wrapf(cairn.ErrNotSupported, "%s: a volume cannot shrink, because Cairn does not know which part of it is in use", share.Ref())
	}
	if share.IsOnVolume && c.Kind == cairn.TaskShrink {
		return "", wrapf(cairn.ErrNotSupported, "%s: a synchronous share cannot shrink; restore a backup as a smaller share", share.Ref())
	}
	if err := checkSectorMultiple(share, c.Size); err != nil {
		return "", err
	}
	if c.CopyTo != (Placement{}) {
		return string(c.Task), c.startCopy(tx, share)
	}
	if NeedsCopyToGrow(share, c.Size) {
		return "", needsCopyError(share, c.Size)
	}
	if err := tx.checkCapability(share, cairn.CapResize); err != nil {
		return "", err
	}
	task := &cairn.Task{ID: c.Task, Kind: c.Kind, Size: c.Size, Notify: c.Notify}
	if growth := c.Size - share.Size; growth > 0 {
		if err := tx.reserveSpaceForExtension(share, growth); err != nil {
			return "", err
		}
	}
	tx.startTask(share, task)
	tx.updateAllDesiredStates(c.ID, func(w *cairn.ReplicaWant) { w.Size = c.Size })
	tx.emitEvent("share."+resizeVerb[task.Kind].running, share.Project, share.Ref(), share.Name, share.Size, c.Size)
	return string(c.Task), nil
}

// checkResizeDirection rejects an extension to a smaller size and a shrink to a larger size. No
// resize is running, so the share's size is also its desired size.
func (c *SetSize) checkResizeDirection(share *cairn.Share) error {
	has, wants := cairn.FormatSize(share.Size), cairn.FormatSize(c.Size)
	switch {
	case share.IsVolume() && c.Kind == cairn.TaskExtend && c.Size <= share.Size:
		return wrapf(cairn.ErrInvalid, "%s: already has %s, and a volume cannot shrink; name a larger size than that", share.Ref(), has)
	case c.Size == share.Size:
		return wrapf(cairn.ErrInvalid, "%s: already has %s; extend it to a larger size, or shrink it to a smaller one", share.Ref(), has)
	case c.Kind != cairn.TaskExtend && c.Kind != cairn.TaskShrink:
		return wrapf(cairn.ErrInvalid, "%s: kind %q: want extend or shrink", share.Ref(), c.Kind)
	case c.Kind == cairn.TaskExtend && c.Size < share.Size:
		return wrapf(cairn.ErrInvalid, "%s: has %s, so it cannot be extended to %s; name a larger size, or shrink it", share.Ref(), has, wants)
	case c.Kind == cairn.TaskShrink && c.Size > share.Size:
		return wrapf(cairn.ErrInvalid, "%s: has %s, so it cannot be shrunk to %s; name a smaller size, or extend it", share.Ref(), has, wants)
	}
	return nil
}

var resizeVerb = map[cairn.TaskKind]struct{ running, done, rejected string }{
	cairn.TaskExtend: {"extending", "extended", "extend_failed"},
	cairn.TaskShrink: {"shrinking", "shrunk", "shrink_refused"},
}

// reserveSpaceForExtension reserves quota and capacity before an extension starts, so that it
// cannot run out of them halfway.
func (tx *Tx) reserveSpaceForExtension(s *cairn.Share, growth int64) error {
	if err := tx.chargeReplicas(s, s.DesiredReplicas, growth); err != nil {
		return err
	}
	// Collect the replicas first, because reserving capacity may purge other shares during the
	// loop.
	for _, r := range slices.Collect(tx.ReplicasOf(s.ID)) {
		if s.DesiredReplicas == 0 && tx.countsAgainstQuota(r) {
			if err := tx.chargeQuota(s, cairn.Limits{Bytes: growth}); err != nil {
				return err
			}
		}
		if err := tx.reserveCapacity(tx.Pool(r.Pool), s.Project, growth); err != nil {
			return err
		}
	}
	return nil
}

// releaseReservedBytes releases quota and capacity for each replica of a share. The argument
// "growth" is the number of bytes per replica.
func (tx *Tx) releaseReservedBytes(s *cairn.Share, growth int64) {
	charged, _ := tx.chargedReplicas(s)
	tx.refundQuota(s, cairn.Limits{Bytes: charged * growth})
	for r := range tx.ReplicasOf(s.ID) {
		tx.releaseCapacity(s, r.Pool, growth)
	}
}

// isResizeComplete reports whether the share is served and all replicas that the resize waits for
// have the desired size.
func (tx *Tx) isResizeComplete(s *cairn.Share) bool {
	if have := tx.Replica(s.Active).Have; have.Presence != cairn.Present || !have.Fault.Healthy() {
		return false
	}
	for r := range tx.ReplicasOf(s.ID) {
		if tx.isResizePending(s, r) {
			return false
		}
	}
	return true
}

// finishResizeIfComplete finishes a resize that was waiting only for a replica that is now removed
// or down.
func (tx *Tx) finishResizeIfComplete(id cairn.ShareID) {
	task := tx.runningResize(id)
	if task == nil {
		return
	}
	row := *tx.Share(id)
	if !tx.isResizeComplete(&row) {
		return
	}
	tx.finishResize(&row, task)
	putRow(tx, tx.shares, &row)
	tx.resumeQueuedRules(id)
}

// finishResize sets the share's new size and ends the task. A shrink releases quota and capacity
// only now, because the space was in use until now.
func (tx *Tx) finishResize(share *cairn.Share, task *cairn.Task) {
	if freed := share.Size - task.Size; freed > 0 {
		tx.releaseReservedBytes(share, freed)
	}
	share.Size = task.Size
	tx.endTask(task, cairn.TaskSucceeded, cairn.Fault{})
	tx.emitEvent("share."+resizeVerb[task.Kind].done, share.Project, share.Ref(), share.Name, share.Size)
}

// abortResize resets the desired size to the share's size, releases what an extension had reserved,
// and dispatches the queued access rule changes.
func (tx *Tx) abortResize(task *cairn.Task, state cairn.TaskState, fault cairn.Fault) {
	tx.endTask(task, state, fault)
	s := tx.Share(task.Share)
	if growth := task.Size - s.Size; growth > 0 {
		tx.releaseReservedBytes(s, growth)
	}
	tx.dispatchQueuedRules(s)
	tx.updateAllDesiredStates(s.ID, func(w *cairn.ReplicaWant) { w.Size = s.Size })
}

// rejectResize fails a resize that can never succeed. The fault moves from the replica to the task,
// so the share's health is unaffected.
func (r *report) rejectResize(task *cairn.Task) {
	fault := r.replica.Have.Fault
	r.endTask(task, cairn.TaskFailed, fault)
	r.stageDesiredStateChange(func(w *cairn.ReplicaWant) { w.Size = r.share.Size })
	r.replica.Have.Fault = cairn.Fault{}
	r.emitEvent("share."+resizeVerb[task.Kind].rejected, r.share.Project, r.share.Ref(), r.share.Name, r.share.Size, fault.Message)
}

// resizeWaitsFor reports whether a resize waits for the replica. It always waits for the active
// one, and for a standby that is present and reachable. A standby that returns later gets the
// desired size then, and so does a mirror when it catches up.
func (v *View) resizeWaitsFor(s *cairn.Share, r *cairn.Replica) bool {
	if v.MirrorSet(s.ID) != nil {
		return r.State != cairn.ReplicaOutOfSync
	}
	if v.hasVersion(HealingVersion) && v.isUnreachable(r) {
		return r.ID == s.Active
	}
	return r.ID == s.Active ||
		r.Have.Presence == cairn.Present && r.Want.Presence == cairn.Present && v.Node(r.Node).State == cairn.NodeUp
}

func (v *View) waitsForResize(t *cairn.Task) string {
	return v.waitsForReplicas(t, func(r *cairn.Replica) bool { return v.isResizePending(v.Share(t.Share), r) })
}

// isResizePending reports whether a resize still needs the replica to change its size.
func (v *View) isResizePending(s *cairn.Share, r *cairn.Replica) bool {
	// A volume cannot shrink, so an aborted extension may have left the replica larger.
	isLarger := s.HasBlockReplicas() && r.Have.Size > r.Want.Size
	// Clients may already use the new space, so a standby that cannot grow must fall behind.
	isLeftBehind := r.ID != s.Active && r.Want.Size > s.Size && OperationOf(cairn.TaskExtend).IsPermanent(r.Have.Fault.Code)
	if (isLarger || isLeftBehind) && v.hasVersion(TaskFailuresVersion) {
		return false
	}
	return v.resizeWaitsFor(s, r) && r.Have.Size != r.Want.Size
}

// MustDelayExtension reports whether a standby must wait for the active replica to grow. It may be
// unable to shrink again if that fails.
func (v *View) MustDelayExtension(r *cairn.Replica) bool {
	task := v.runningExclusiveTask(r.Share, cairn.TaskExtend)
	return task != nil && r.Role == cairn.RoleStandby && v.Replica(v.Share(r.Share).Active).Have.Size < task.Size && v.hasVersion(TaskFailuresVersion)
}

func (v *View) runningResize(id cairn.ShareID) *cairn.Task {
	return cmp.Or(v.runningExclusiveTask(id, cairn.TaskExtend), v.runningExclusiveTask(id, cairn.TaskShrink))
}

func (r *report) advanceExtension(task *cairn.Task) bool {
	switch have := r.replica.Have; {
	case r.isResizeComplete(&r.share):
		r.finishResize(&r.share, task)
		return true
	case r.replica.ID != r.share.Active || !r.hasVersion(TaskFailuresVersion):
	case have.Size >= task.Size:
		r.notifyReplicaReconcilers(r.share.ID) // See MustDelayExtension.
	case OperationOf(task.Kind).IsPermanent(have.Fault.Code):
		r.releaseReservedBytes(&r.share, task.Size-r.share.Size)
		r.rejectResize(task)
		return true
	}
	return false
}

func (r *report) advanceShrink(task *cairn.Task) bool {
	switch have := r.replica.Have; {
	case have.Fault.Code == cairn.FaultDataLoss,
		OperationOf(task.Kind).IsPermanent(have.Fault.Code) && r.isResizePending(&r.share, &r.replica) && r.hasVersion(TaskFailuresVersion):
		r.rejectResize(task)
	case r.isResizeComplete(&r.share):
		r.finishResize(&r.share, task)
	default:
		return false
	}
	return true
}

func (tx *Tx) cancelResize(task *cairn.Task, c *StopTask) error {
	if err := tx.checkCanCancelExtension(tx.Share(task.Share), task); err != nil {
		return err
	}
	return tx.cancelByAborting(task, c)
}
