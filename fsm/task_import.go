package fsm

import "github.com/cairn-storage/cairn"

func importOperation() *Operation {
	return &Operation{
		Kind:         cairn.TaskImport,
		Runner:       RunByShare,
		Steps:        []string{cairn.StepCreating, cairn.StepOpening, cairn.StepAttaching, cairn.StepTransferring, cairn.StepFinishing, cairn.StepReplicating},
		Activity:     "importing",
		requests:     []Command{&StartImport{}, &StartReimage{}},
		succeeds:     "all data is copied",
		noReturn:     "the first write to an existing volume",
		effect:       replacesData,
		lock:         &lock{allows: deletesShare | verifiesData},
		isExclusive:  true,
		needsMirrors: true,
		onSuccess:    (*Tx).startNotification,
		waitsFor:     (*View).waitsForClientOrNode,
		permanent:    permanentFaults{faultsThatNeedUser(), "fails"},
		abort:        (*Tx).abortImport,
		cancel:       cancellation{"yes; a new volume is deleted", (*Tx).cancelByAborting},
		failover:     failoverReaction{text: "fails", nodeDown: (*Tx).failTaskWithLease, takeover: (*Tx).failUnreplicatedImport},
	}
}

// StartImport creates an empty volume with one replica, and the task through which a client writes
// its data. The stored status stays "creating" until AdvanceImport completes the task.
type StartImport struct {
	Create CreateFencedShare
	Lease  Lease
}

// StartReimage starts an import into an existing volume, which may still be being created. The
// volume retains its snapshots and replicas. If the import fails, the volume remains, with partial
// data.
type StartReimage struct {
	// Update names the volume. It is applied first, because the import's lock rejects updates.
	Update UpdateShare
	Lease  Lease
	Notify string `since:"9"` // see cairn.Task
	// AllowReserved is for the rebuild of the machine that has reserved the volume.
	AllowReserved bool `since:"9"`
}

// AdvanceImport reports that the node of the volume has completed a step, or that the import
// failed.
type AdvanceImport struct {
	Node    cairn.NodeID
	Task    cairn.TaskID
	Replica cairn.ReplicaID
	Step    string // the completed step: cairn.StepOpening or cairn.StepFinishing
	// Bootable is set with the last step if the data starts with a boot sector.
	Bootable bool
	Fault    cairn.Fault
}

func (*StartImport) opCode() Op                  { return OpStartImport }
func (c *StartImport) idempotencyTarget() string { return c.Create.idempotencyTarget() }

func (*StartReimage) opCode() Op                  { return OpStartReimage }
func (c *StartReimage) idempotencyTarget() string { return c.Update.idempotencyTarget() }

func (*AdvanceImport) opCode() Op                  { return OpAdvanceImport }
func (c *AdvanceImport) idempotencyTarget() string { return "task/" + string(c.Task) }

// RunningImport returns the running import task of a volume, or nil.
func (v *View) RunningImport(id cairn.ShareID) *cairn.Task {
	return v.runningExclusiveTask(id, cairn.TaskImport)
}

// isCreatedByImport reports whether a volume becomes available only when its import has succeeded.
func (v *View) isCreatedByImport(id cairn.ShareID) bool {
	task := v.RunningImport(id)
	return task != nil && !IsOverwrite(task)
}

func (c *StartImport) apply(tx *Tx) (string, error) {
	create := &c.Create.Create
	s := &create.Share
	t := tx.FindTypeForCreation(s.Type)
	isMirrored := t != nil && t.Replication == cairn.ReplicationSync // Mirrors receive the image with the primary.
	switch old := tx.ShareByName(s.Project, s.Format, s.Name); {
	case old != nil && (old.Deleted() || tx.RunningImport(old.ID) != nil):
		return "", wrapf(cairn.ErrExists, "%s: exists, and is %s; the name of an abandoned import is free after its lease has expired", old.Ref(), cairn.DisplayStatus(old, tx.Task(old.ID)))
	case old != nil:
		return "", wrapf(cairn.ErrExists, "%s", old.Ref())
	case len(create.Replicas) != 1 && !isMirrored || create.Adopt != "" || s.Source != "":
		return "", wrapf(cairn.ErrInvalid, "volume %s: an import needs one empty replica", s.Name)
	}
	if _, err := c.Create.apply(tx); err != nil {
		return "", err
	}
	if s.IsCachedImage {
		if err := tx.admitCachedImage(s); err != nil {
			return "", err
		}
	}
	return string(s.ID), c.Lease.startTask(tx, tx.Share(s.ID), cairn.Task{Kind: cairn.TaskImport, Step: cairn.StepCreating}, cairn.AccessRW)
}

func (c *StartReimage) apply(tx *Tx) (string, error) {
	s, err := tx.shareIfTaskCanStart(c.Update.ID, cairn.TaskImport)
	if err != nil {
		return "", err
	}
	if err := tx.checkCanOverwrite(s); err != nil {
		return "", err
	}
	if err := tx.checkNotReserved(s); err != nil && !c.AllowReserved {
		return "", err
	}
	task := cairn.Task{Kind: cairn.TaskImport, Step: cairn.StepOpening, Params: overwriteParams, Notify: c.Notify}
	if s.Status == cairn.StatusCreating {
		task.Step = cairn.StepCreating
	}
	if _, err := c.Update.apply(tx); err != nil {
		return "", err
	}
	return string(s.ID), c.Lease.startTask(tx, tx.Share(s.ID), task, cairn.AccessRW)
}

// startReimage starts the import into the volume that the command has created, if it has one.
func (c *CreateShare) startReimage(tx *Tx) error {
	if c.Reimage.Task == "" {
		return nil
	}
	_, err := (&StartReimage{Update: UpdateShare{ID: c.Share.ID, Bootable: new(true)}, Lease: c.Reimage}).apply(tx)
	return err
}

func (c *AdvanceImport) apply(tx *Tx) (string, error) {
	task, err := tx.runningImportOrExport(c.Task)
	if err != nil {
		return "", err
	}
	if task.Kind != cairn.TaskImport {
		return "", wrapf(cairn.ErrInvalid, "task %s (%s): is not an import", task.ID, task.Kind)
	}
	share, rule := *tx.Share(task.Share), tx.Rule(cairn.RuleID(task.Subject))
	switch {
	case tx.Replica(share.Active).Node != c.Node:
		return "", wrapf(cairn.ErrStale, "%s: is not on node %s", share.Ref(), c.Node)
	case IsReplicating(task):
		return "", wrapf(cairn.ErrStale, "task %s (import): its data is complete", task.ID)
	case !c.Fault.Healthy():
		tx.abortTask(task, cairn.TaskFailed, cairn.Fault{Code: c.Fault.Code, Message: truncateMessage(c.Fault.Message), At: tx.meta.At})
	case c.Replica != share.Active || c.Step != task.Step:
		return "", wrapf(cairn.ErrStale, "task %s (import): is %s replica %s", task.ID, task.Step, share.Active)
	case c.Step == cairn.StepOpening && rule != nil:
		row := *task
		row.Step = cairn.StepAttaching
		tx.updateTask(&row)
		tx.dispatchRuleBypassingQueue(rule, cairn.RuleApplying)
	case c.Step == cairn.StepFinishing && rule == nil && IsOverwrite(task):
		if tx.replicateOrSucceed(task) {
			tx.dispatchQueuedRules(&share)
			tx.updateAllDesiredStates(share.ID, nil)
		}
		tx.emitEvent("share.reimaged", share.Project, share.Ref(), share.Name)
	case c.Step == cairn.StepFinishing && rule == nil:
		if err := transitionStatus(share.Ref(), &share.Status, cairn.StatusAvailable); err != nil {
			return "", err
		}
		share.Bootable = c.Bootable
		putRow(tx, tx.shares, &share)
		if share.IsCachedImage {
			return string(c.Task), tx.sealCachedImage(&share, task)
		}
		tx.endTask(task, cairn.TaskSucceeded, cairn.Fault{})
		tx.emitEvent("share.created", share.Project, share.Ref(), share.Name)
	default:
		return "", wrapf(cairn.ErrPrecondition, "task %s (import): its node cannot end the step %s now", task.ID, task.Step)
	}
	return string(c.Task), nil
}

// abortImport deletes the volume that the import has created.
func (tx *Tx) abortImport(task *cairn.Task, state cairn.TaskState, fault cairn.Fault) {
	tx.abortTaskWithLease(task, state, fault)
	// startDeletion fails only if the deletion has already started.
	if share := tx.Share(task.Share); !IsOverwrite(task) && tx.startDeletion(share) == nil {
		tx.emitEvent("share.deleting", share.Project, share.Ref(), share.Name)
	}
	tx.resumeQueuedRules(task.Share)
}

func (tx *Tx) failUnreplicatedImport(task *cairn.Task, to *cairn.Replica) {
	if IsReplicating(task) {
		tx.failTaskWithLease(task, cairn.Fault{Code: cairn.FaultNodeDown, Message: "node " + tx.Node(to.Node).Name + " took over before it had the image"})
	}
}
