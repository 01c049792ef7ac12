package fsm

import (
	"cmp"
	"encoding/json"
	"net/netip"
	"slices"

	"github.com/cairn-storage/cairn"
)

// A conversion copies the files of a share into a new volume on the same node. Clients write only
// to the old replica meanwhile, so it stays complete and current, and any failure returns to it.
//
//	copying       the node creates the target, and copies the files while they are served
//	unexporting   the node stops serving the old replica
//	finishing     the node copies what has changed
//	exporting     the target is active, the share has its type, and the old replica is being deleted
//
// Only the process that has copied the files knows which have changed, so each attempt starts with
// the first step. The target is reported absent until it is complete, so no other command can make
// it active.

// The steps of a conversion.
const (
	convertCopying     = "copying"
	convertUnexporting = "unexporting"
	convertFinishing   = "finishing"
	convertExporting   = "exporting"
)

// maxConversionAttempts ends a conversion whose node keeps restarting, because it locks the share.
const maxConversionAttempts = 3

func convertOperation() *Operation {
	return &Operation{
		Kind:        cairn.TaskConvert,
		Runner:      RunByReplicas,
		Steps:       []string{convertCopying, convertUnexporting, convertFinishing, convertExporting},
		Activity:    "converting",
		Outcome:     "available",
		Advice:      "the share keeps its type, its size and its data",
		requests:    []Command{&RetypeShare{}, &SetSize{}},
		succeeds:    "the share is served from its new volume",
		noReturn:    "the copy is complete",
		effect:      relocates,
		lock:        &lock{allows: changesRules | deletesShare | changesSettings},
		isExclusive: true,
		advance:     (*report).advanceFileConversion,
		waitsFor:    (*View).waitsForActiveReplica,
		permanent:   permanentFaults{text: "fails, and the old replica is served again"},
		abort:       (*Tx).abortConversion,
		cancel:      cancellation{"yes", (*Tx).cancelConversion},
		failover:    failoverReaction{text: "waits for the node, and copies again up to twice; fails if a mirror takes over", takeover: (*Tx).failCopyAtTakeover},
	}
}

// conversionParams is the Task.Params of a conversion.
type conversionParams struct {
	Type     string `json:"type"`
	Replicas int64  `json:"replicas"`
	// Key encrypts the new volume, or is "".
	Key cairn.VolumeKeyID `json:"key,omitempty"`
}

func paramsOfConversion(t *cairn.Task) (p conversionParams) {
	_ = json.Unmarshal([]byte(t.Params), &p) // startConversion has encoded it.
	return p
}

// NeedsConversion reports whether the share's files must be copied into a volume to get the type.
func NeedsConversion(s *cairn.Share, t *cairn.ShareType) bool {
	return !s.IsOnVolume && s.Format == cairn.FormatFiles && t.PutsFilesOnVolume()
}

// PendingConversion returns the share's conversion while the old replica is active, or nil.
func (v *View) PendingConversion(id cairn.ShareID) *cairn.Task {
	if task := v.runningExclusiveTask(id, cairn.TaskConvert); task != nil && task.Step != convertExporting {
		return task
	}
	return nil
}

// IsWithdrawnForConversion reports whether a conversion forbids serving the share's old replica.
func (v *View) IsWithdrawnForConversion(id cairn.ShareID) bool {
	task := v.PendingConversion(id)
	return task != nil && !isCopyingWhileServed(task)
}

func isCopyingWhileServed(t *cairn.Task) bool {
	return t.Kind == cairn.TaskConvert && t.Step == convertCopying
}

// CanFinishConversion reports whether clients can no longer change the files that the task copies.
func CanFinishConversion(t *cairn.Task) bool { return t.Step == convertFinishing }

// ConversionInto returns the conversion that may now copy files into the replica, or nil.
func (v *View) ConversionInto(r *cairn.Replica) *cairn.Task {
	if task := v.PendingConversion(r.Share); task != nil && task.Replica == r.ID {
		return task
	}
	return nil
}

// AddressAfterConversion returns the service address that the share would have if it got the type
// now. The result is invalid if it would have none.
func (v *View) AddressAfterConversion(s *cairn.Share, t *cairn.ShareType) netip.Addr {
	if s.Network != "" || !t.OffersServiceAddress(s.Protocol) {
		return netip.Addr{}
	}
	if own := v.ServiceAddress(s.ID); own.IsValid() {
		return own.Addr()
	}
	for _, r := range v.AddressRangesFor(s) {
		for address := range v.freeAddresses(r) {
			return address
		}
	}
	return netip.Addr{}
}

// CheckCanConvert returns why the share's files cannot be copied into a volume of the type now.
func (v *View) CheckCanConvert(s *cairn.Share, t *cairn.ShareType) error {
	if err := cmp.Or(v.CheckLocks(s.ID, cairn.TaskConvert), CheckVolumeShare(s, t), v.checkOnlyLiveData(s),
		v.checkLimitHasOwnServer(s, t, v.ServiceAddress(s.ID).IsValid(), false)); err != nil {
		return err
	}
	if !s.Fault.Healthy() {
		return wrapf(cairn.ErrPrecondition, "%s: cannot be converted while it has a fault: %s", s.Ref(), s.Fault.Message)
	}
	for r := range v.ReplicasOf(s.ID) {
		switch {
		case r.ID == s.Active:
		case r.Want.Presence == cairn.Present:
			return wrapf(cairn.ErrPrecondition, "%s: has standbys, which cannot become mirrors of type %s; remove them first", s.Ref(), t.Name)
		default:
			return wrapf(cairn.ErrBusy, "%s: its replica in pool %s is still being removed; try again in a moment", s.Ref(), v.poolLabelByID(r.Pool))
		}
	}
	for _, task := range v.RunningTasksOf(s.ID) {
		if task.Kind == cairn.TaskBackup {
			return v.busyError(s, task)
		}
	}
	return nil
}

// checkOnlyLiveData returns an error if the active replica has data that a conversion does not copy.
func (v *View) checkOnlyLiveData(s *cairn.Share) error {
	active := v.Replica(s.Active)
	if n := len(slices.Collect(v.SnapshotsOf(s.ID))); n > 0 {
		return wrapf(cairn.ErrPrecondition, "%s: has %s, which a conversion cannot copy; create shares from those that you need, and delete them", s.Ref(), plural(n, "snapshot", "snapshots"))
	}
	if firstRow(v.InstancesOn(active.ID)) != nil || v.hasDivergedData(active) || active.Want.Revert != "" {
		return wrapf(cairn.ErrBusy, "%s: a snapshot of it is being taken or read; try again afterwards", s.Ref())
	}
	return nil
}

func (c *RetypeShare) startConversion(tx *Tx, share *cairn.Share, t *cairn.ShareType) error {
	if err := cmp.Or(checkID(cairn.KindTask, c.Task), checkID(cairn.KindReplica, c.To.ID)); err != nil {
		return err
	}
	source := tx.Replica(share.Active)
	if node, _ := c.To.Pool.Split(); !NeedsConversion(share, t) || node != source.Node || c.Held || c.Mirrors != nil {
		return wrapf(cairn.ErrInvalid, "%s: a conversion needs a share that is not synchronous, a type that is, and a pool on the share's node", share.Ref())
	}
	if err := cmp.Or(tx.CheckCanConvert(share, t), tx.checkServerNotMoving(share)); err != nil {
		return err
	}
	converted := *share
	converted.Type = t.Name
	if t.IsEncrypted() {
		if err := tx.giveNewKey(&converted, c.Key); err != nil {
			return err
		}
	}
	params, err := json.Marshal(conversionParams{t.Name, c.DesiredReplicas, converted.Key})
	if err != nil {
		return err
	}
	if err := tx.startConversionTask(share, &converted, c.To, &cairn.Task{ID: c.Task, Params: string(params)}); err != nil {
		return err
	}
	tx.emitEvent("share.converting", share.Project, share.Ref(), share.Name, t.Name, tx.poolLabelByID(c.To.Pool))
	return nil
}

// startConversionTask creates the target's row, and completes and starts the task. converted is the
// share with its future type.
func (tx *Tx) startConversionTask(share, converted *cairn.Share, to Placement, task *cairn.Task) error {
	source := tx.Replica(share.Active)
	// The pool must suit an active replica of the new type, so the row gets its role afterwards.
	placed := &cairn.Replica{Epoch: source.Epoch, Want: cairn.ReplicaWant{Presence: cairn.Present, Size: max(share.Size, task.Size), IsConversionTarget: true}}
	if err := tx.placeReplica(converted, to, placed, source); err != nil {
		return err
	}
	target := *placed
	target.Role, target.State = cairn.RoleStandby, cairn.ReplicaOutOfSync
	putRow(tx, tx.replicas, &target)
	task.Kind, task.Replica, task.Step = cairn.TaskConvert, target.ID, convertCopying
	if err := tx.tryAndUndo(func() error { return tx.switchToVolume(share, task) }); err != nil {
		return err
	}
	tx.startTask(share, task)
	return nil
}

// advanceFileConversion handles the reports of the active replica. The withdrawal and the switch
// have both raised its generation, so a report shows what the node did afterwards.
func (r *report) advanceFileConversion(task *cairn.Task) bool {
	row, have := *task, r.replica.Have
	switch {
	case r.replica.ID != r.share.Active:
	case task.Step == convertExporting:
		if !r.isReplicaPresentAndHealthy() || len(have.Locations) == 0 {
			return false
		}
		r.endTask(task, cairn.TaskSucceeded, cairn.Fault{})
	case isExtensionByCopy(task) && isCopyingWhileServed(task) && have.Presence == cairn.Present:
		// A primary has brief faults, as after a restart. A lasting one fails or stalls the copy.
	case !r.isReplicaPresentAndHealthy():
		r.abortConversion(task, cairn.TaskFailed, cmp.Or(have.Fault, cairn.Fault{Code: cairn.FaultMissing, At: r.meta.At, Message: "its data is missing"}))
		r.desiredChanged = true
	case task.Step == convertUnexporting && len(have.Locations) == 0:
		row.Step = convertFinishing
		r.updateTask(&row)
	}
	return true
}

// AdvanceConversion starts, continues or ends an attempt to copy a share's files. The node changes
// the target only after it has started an attempt. That rejects a delayed result of the previous
// one, which would activate a volume that is being overwritten, and delete the old replica.
type AdvanceConversion struct {
	Node    cairn.NodeID
	Replica cairn.ReplicaID // the target
	Attempt int64           // counted from 1
	// IsDone ends the attempt. Without a Fault, the target has all files, and they are durable.
	IsDone bool
	Fault  cairn.Fault
	// IsPrepared requests the withdrawal of the share, because the target has most of its files.
	IsPrepared bool
}

func (*AdvanceConversion) opCode() Op                  { return OpAdvanceConversion }
func (c *AdvanceConversion) idempotencyTarget() string { return "replica/" + string(c.Replica) }

func (c *AdvanceConversion) apply(tx *Tx) (string, error) {
	target := tx.Replica(c.Replica)
	if target == nil || target.Node != c.Node || tx.ConversionInto(target) == nil {
		return "", wrapf(cairn.ErrStale, "replica %s: no conversion copies into it on node %s", c.Replica, c.Node)
	}
	share, task := tx.Share(target.Share), *tx.ConversionInto(target)
	isStart := !c.IsDone && !c.IsPrepared
	if isStart {
		task.Attempts++
	}
	fault := tx.mergeFault(cairn.Fault{}, c.Fault)
	switchToVolume := func() error { return tx.switchToVolume(share, &task) }
	switch {
	case c.Attempt != task.Attempts || c.Attempt == 0:
		return "", wrapf(cairn.ErrStale, "%s: attempt %d of its conversion is not the current one", share.Ref(), c.Attempt)
	case task.Attempts > maxConversionAttempts:
		fault = cairn.Fault{Code: cairn.FaultUnknown, At: tx.meta.At, Message: "the copy was interrupted too often"}
	case isStart:
		tx.setConversionStep(share, &task, convertCopying)
		return string(c.Replica), nil
	case !fault.Healthy():
	case c.IsDone && !CanFinishConversion(&task):
		return "", wrapf(cairn.ErrInvalid, "%s: its conversion cannot be complete while clients can write", share.Ref())
	case c.IsDone:
		if tx.withSavepoint(switchToVolume) == nil {
			task.Step = convertExporting
			tx.updateTask(&task)
			return string(c.Replica), nil
		}
	case task.Step != convertCopying: // The request is repeated.
		return string(c.Replica), nil
	case !tx.Replica(share.Active).Settled(): // Only a share that is served can prove a new rule.
		return "", wrapf(cairn.ErrBusy, "%s: its node is applying a change", share.Ref())
	case tx.tryAndUndo(switchToVolume) == nil: // Clients must not wait for a copy that cannot be used.
		tx.setConversionStep(share, &task, convertUnexporting)
		return string(c.Replica), nil
	}
	if fault.Healthy() { // The texts of the errors are not frozen. A new request returns the reason.
		fault = cairn.Fault{Code: cairn.FaultUnsupport, At: tx.meta.At, Message: "the type no longer exists, or no longer fits the share or its quota"}
		if isExtensionByCopy(&task) {
			fault.Message = "the new size no longer fits its quota or pools, or one of its snapshots is in use"
		}
	}
	tx.abortConversion(&task, cairn.TaskFailed, fault)
	return string(c.Replica), nil
}

// setConversionStep stores the task in a step that serves or withdraws the old replica.
func (tx *Tx) setConversionStep(share *cairn.Share, task *cairn.Task, step string) {
	if task.Step != step {
		tx.updateDesiredState(tx.Replica(share.Active), nil)
	}
	task.Step = step
	tx.updateTask(task)
}

// switchToVolume makes the target active, and gives the share its type. The leader then adds the
// mirrors. After an error, the caller must undo its writes.
func (tx *Tx) switchToVolume(old *cairn.Share, task *cairn.Task) error {
	if isExtensionByCopy(task) {
		return tx.switchToLargerVolume(old, task)
	}
	params, share := paramsOfConversion(task), *old
	share.IsOnVolume, share.FormattedSize, share.Key = true, tx.FormattedSizeFor(share.Size), params.Key
	t := tx.OfferedType(params.Type)
	if t == nil || !t.PutsFilesOnVolume() {
		return notFoundError(cairn.KindType, params.Type)
	}
	if err := cmp.Or(tx.checkOnlyLiveData(old), tx.checkTypeFeatures(&share, t)); err != nil {
		return err
	}
	minCopies, _ := t.MinCopies() // A stored type is valid.
	if params.Replicas < int64(minCopies) {
		return wrapf(cairn.ErrInvalid, "%s: type %s has %s=%d, so it needs at least that many replicas, not %d", share.Ref(), t.Name, cairn.SpecMinCopies, minCopies, params.Replicas)
	}
	tx.activateConversionTarget(&share, task)
	tx.requestStandbyDeletion(tx.Share(share.ID), tx.Replica(old.Active))
	if err := cmp.Or(tx.setTypeAndReplicas(old, t, params.Replicas), tx.startMirroringConverted(share.ID, int64(minCopies))); err != nil {
		return err
	}
	tx.assignAddressIfPossible(tx.Share(share.ID))
	return nil
}

// activateConversionTarget stores the share with the target as its active replica.
func (tx *Tx) activateConversionTarget(share *cairn.Share, task *cairn.Task) {
	target := *tx.Replica(task.Replica)
	target.Want.IsConversionTarget, target.Have = false, cairn.ReplicaHave{Presence: cairn.Present, Size: target.Want.Size}
	putRow(tx, tx.replicas, &target)
	tx.switchActiveReplica(share, &target, cairn.Divergence{})
}

// startMirroringConverted creates a set whose MinCopies rises to minCopies as mirrors are admitted.
func (tx *Tx) startMirroringConverted(id cairn.ShareID, minCopies int64) error {
	if err := tx.startMirroring(tx.Share(id)); err != nil {
		return err
	}
	set := *tx.MirrorSet(id)
	set.TargetCopies = minCopies
	putRow(tx, tx.mirrorSets, &set)
	tx.mirrored = append(tx.mirrored, id)
	return nil
}

// abortConversion deletes the target and serves the old replica again, unless the switch is done.
func (tx *Tx) abortConversion(task *cairn.Task, state cairn.TaskState, fault cairn.Fault) {
	share := tx.Share(task.Share)
	if task.Step == convertExporting {
		tx.endTask(task, cairn.TaskSucceeded, cairn.Fault{})
	} else {
		tx.endTask(task, state, fault)
		switch target := tx.Replica(task.Replica); {
		case target == nil:
		case fault.Code == cairn.FaultMissing: // The target may have the only files left.
			tx.dropReplica(share, target)
		case isExtensionByCopy(task):
			tx.shrinkAbandonedTarget(share, target)
			tx.requestStandbyDeletion(share, tx.Replica(target.ID))
		default:
			tx.requestStandbyDeletion(share, target)
			tx.dropKeyIfUnused(paramsOfConversion(task).Key)
		}
		if state == cairn.TaskFailed && isExtensionByCopy(task) {
			tx.emitEvent("share.extend_failed", share.Project, share.Ref(), share.Name, share.Size, fault.Message)
		} else if state == cairn.TaskFailed {
			tx.emitEvent("share.retype_failed", share.Project, share.Ref(), share.Name, share.Type, fault.Message)
		}
	}
	if active := tx.Replica(share.Active); active != nil {
		tx.updateDesiredState(active, nil)
	}
}

// cancelConversion ends only the wait once the old replica is being deleted. That releases the lock.
func (tx *Tx) cancelConversion(task *cairn.Task, c *StopTask) error {
	if task.Step == convertExporting {
		tx.abortConversion(task, cairn.TaskSucceeded, cairn.Fault{})
		return nil
	}
	return tx.cancelByAborting(task, c)
}

// failConversionWithout fails a conversion whose target has just lost its row.
func (tx *Tx) failConversionWithout(removed *cairn.Replica) {
	if task := tx.PendingConversion(removed.Share); task != nil && task.Replica == removed.ID {
		tx.abortConversion(task, cairn.TaskFailed, cairn.Fault{Code: cairn.FaultMissing, At: tx.meta.At, Message: "its new replica was removed"})
	}
}

// forgetConversionTarget removes only the target's row from a recovered state. The conversion may
// have completed after that state, so deleting the target could destroy the only copy of the files.
func (tx *Tx) forgetConversionTarget(share *cairn.Share) {
	if task := tx.PendingConversion(share.ID); task != nil {
		tx.dropReplica(share, tx.Replica(task.Replica))
	}
}
