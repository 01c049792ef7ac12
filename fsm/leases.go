package fsm

import (
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
)

// An import or export owns one volume attachment, through which its client copies the data.
// Task.Subject is the ID of that attachment. Task.Deadline is when the client's lease expires.

// FinishTimeout limits the last step of an import or export, in which a node may have to flush
// gigabytes of cached data.
const FinishTimeout = 30 * time.Minute

// Lease describes the task and the volume attachment of a new import or export.
type Lease struct {
	Task      cairn.TaskID
	Rule      cairn.RuleID
	Secret    cairn.Secret
	Initiator string
	Duration  int64 // lease duration in nanoseconds
}

// RenewLease extends the lease of an import or export by Duration nanoseconds. With Complete, the
// client reports that it has copied all data, and the task finishes without further renewals. With
// Failure, the client reports why it could not copy the data, and the task fails.
type RenewLease struct {
	Task     cairn.TaskID
	Duration int64
	Complete bool
	Failure  string `since:"8"`
}

// ExpireLease fails an import or export whose deadline has passed. A task that waits only for
// standbys succeeds instead, with a warning.
type ExpireLease struct {
	Node cairn.NodeID
	Task cairn.TaskID
}

func (*RenewLease) opCode() Op                  { return OpRenewLease }
func (c *RenewLease) idempotencyTarget() string { return "task/" + string(c.Task) }

func (*ExpireLease) opCode() Op                  { return OpExpireLease }
func (c *ExpireLease) idempotencyTarget() string { return "task/" + string(c.Task) }

func isImportOrExport(t *cairn.Task) bool {
	return slices.Contains(OperationOf(t.Kind).Steps, cairn.StepTransferring)
}

// ImportsAndExportsOf returns the running imports and exports of a share.
func (v *View) ImportsAndExportsOf(s *cairn.Share) []*cairn.Task {
	if !s.IsVolume() {
		return nil
	}
	return slices.DeleteFunc(v.RunningTasksOf(s.ID), func(t *cairn.Task) bool { return !isImportOrExport(t) })
}

// startTask records the import or export task and creates its attachment.
func (l *Lease) startTask(tx *Tx, s *cairn.Share, task cairn.Task, level cairn.AccessLevel) error {
	if err := checkID(cairn.KindTask, l.Task); err != nil {
		return err
	}
	switch {
	case !s.IsVolume():
		return wrapf(cairn.ErrInvalid, "%s: is not a volume", s.Ref())
	case s.Protocol.Traits().PortNames:
		return wrapf(cairn.ErrNotSupported, "%s: qemu-img cannot copy images over Fibre Channel; use a volume with another protocol for that, and clone one from the other", s.Ref())
	case l.Duration <= 0 || tx.TaskByID(l.Task) != nil:
		return wrapf(cairn.ErrInvalid, "task %s: needs a new identifier and a lease", l.Task)
	}
	rule := cairn.AccessRule{
		ID: l.Rule, Share: s.ID, Kind: cairn.AccessHost, Who: string(task.Kind) + "-" + string(l.Task), Level: level, Secret: l.Secret, Initiator: l.Initiator,
	}
	if _, err := (&AllowAccess{Rule: rule}).grant(tx); err != nil {
		return err
	}
	task.ID, task.Subject, task.Size, task.Deadline = l.Task, string(l.Rule), s.Size, tx.meta.At+l.Duration
	tx.startTask(s, &task)
	return nil
}

// runningImportOrExport returns the running import or export with the given ID.
func (tx *Tx) runningImportOrExport(id cairn.TaskID) (*cairn.Task, error) {
	switch task := tx.TaskByID(id); {
	case task == nil:
		return nil, notFoundError(cairn.KindTask, id)
	case !isImportOrExport(task):
		return nil, wrapf(cairn.ErrInvalid, "task %s (%s): has no lease", id, task.Kind)
	case !task.Running():
		return nil, wrapf(cairn.ErrPrecondition, "task %s (%s): has already ended as %s", id, task.Kind, task.State)
	default:
		return task, nil
	}
}

func (c *RenewLease) apply(tx *Tx) (string, error) {
	task, err := tx.runningImportOrExport(c.Task)
	switch {
	case err != nil:
		return "", err
	case c.Failure != "" && !IsReplicating(task):
		tx.abortTask(task, cairn.TaskFailed, cairn.Fault{Code: cairn.FaultUnknown, Message: truncateMessage("its client reported: " + c.Failure), At: tx.meta.At})
		return string(c.Task), nil
	case task.Step == cairn.StepFinishing, IsReplicating(task):
		return string(c.Task), nil
	case c.Complete && task.Step != cairn.StepTransferring:
		return "", wrapf(cairn.ErrPrecondition, "task %s (%s): is %s, so no data can have been copied; wait for the step %s", task.ID, task.Kind, task.Step, cairn.StepTransferring)
	}
	row := *task
	row.Deadline = tx.meta.At + c.Duration
	switch fault := tx.importOrExportFault(task); {
	case !fault.Healthy():
		tx.abortTask(task, cairn.TaskFailed, fault)
		return string(c.Task), nil
	case c.Complete:
		row.Step, row.Deadline = cairn.StepFinishing, tx.meta.At+int64(FinishTimeout)
		tx.revokeAttachment(task)
	}
	tx.updateTask(&row)
	return string(c.Task), nil
}

// importOrExportFault returns the reason why the client of an import or export can no longer copy
// the whole volume, or the zero fault.
func (tx *Tx) importOrExportFault(task *cairn.Task) cairn.Fault {
	share, rule := tx.Share(task.Share), tx.Rule(cairn.RuleID(task.Subject))
	fault := cairn.Fault{Code: cairn.FaultExport, At: tx.meta.At}
	switch {
	case share != nil && task.Kind == cairn.TaskExport && tx.Replica(share.Active).Epoch != task.Epoch:
		fault.Message = "another replica of the volume became active"
	case rule == nil || rule.State.Denied():
		fault.Message = "its attachment was removed"
	case rule.State == cairn.RuleError:
		fault.Message = "the volume's node rejected its attachment"
	default:
		return cairn.Fault{}
	}
	return fault
}

func (c *ExpireLease) apply(tx *Tx) (string, error) {
	if task := tx.TaskByID(c.Task); IsReplicating(task) && tx.meta.At >= task.Deadline {
		tx.endTask(task, cairn.TaskSucceeded, cairn.Fault{})
		return string(c.Task), nil
	}
	task, err := tx.runningImportOrExport(c.Task)
	if err != nil {
		return "", err
	}
	if tx.meta.At < task.Deadline {
		return "", wrapf(cairn.ErrStale, "task %s (%s): its lease was renewed", task.ID, task.Kind)
	}
	fault := cairn.Fault{Code: cairn.FaultTimeout, At: tx.meta.At, Message: "its client stopped renewing the lease"}
	if task.Step == cairn.StepFinishing {
		fault.Message = "the volume's node did not finish it in time"
	}
	tx.abortTask(task, cairn.TaskFailed, fault)
	return string(c.Task), nil
}

// failTaskWithLease is needed when the volume's node is down, because that node expires the lease.
func (tx *Tx) failTaskWithLease(task *cairn.Task, fault cairn.Fault) {
	fault.At = tx.meta.At
	tx.abortTask(task, cairn.TaskFailed, fault)
}

func (v *View) waitsForClientOrNode(t *cairn.Task) string {
	if t.Step == cairn.StepTransferring {
		return "its client"
	}
	return v.waitsForServingReplicas(t)
}

// revokeAttachment removes the attachment of an import or export. The change bypasses the rule
// queue, which the task's own lock would block.
func (tx *Tx) revokeAttachment(task *cairn.Task) {
	if rule := tx.Rule(cairn.RuleID(task.Subject)); rule != nil && rule.State != cairn.RuleDenying {
		tx.dispatchRuleBypassingQueue(rule, cairn.RuleDenying)
	}
}

func (tx *Tx) dispatchRuleBypassingQueue(rule *cairn.AccessRule, state cairn.RuleState) {
	row := *rule
	row.State = state
	putRow(tx, tx.rules, &row)
	tx.updateAllDesiredStates(row.Share, nil)
}

// abortTaskWithLease ends an unsuccessful import or export, and removes its attachment.
func (tx *Tx) abortTaskWithLease(task *cairn.Task, state cairn.TaskState, fault cairn.Fault) {
	tx.endTask(task, state, fault)
	share := tx.Share(task.Share)
	if share == nil {
		return
	}
	if !fault.Healthy() {
		tx.emitEvent("task.failed", share.Project, share.Ref(), task.Kind, share.Name, fault.Message)
	}
	tx.revokeAttachment(task)
}

// advanceImportsAndExports moves imports and exports to their next step if the active replica's
// report completes the current one.
func (tx *Tx) advanceImportsAndExports(replica *cairn.Replica) {
	share := tx.Share(replica.Share)
	if share == nil || share.Active != replica.ID {
		return
	}
	for _, task := range tx.ImportsAndExportsOf(share) {
		row, rule, fault := *task, tx.Rule(cairn.RuleID(task.Subject)), tx.importOrExportFault(task)
		switch {
		case OperationOf(task.Kind).IsPermanent(replica.Have.Fault.Code):
			tx.abortTask(task, cairn.TaskFailed, replica.Have.Fault)
			continue
		case IsReplicating(task):
			continue
		case task.Step == cairn.StepFinishing:
			if task.Kind == cairn.TaskImport {
				tx.recordLastOldSyncPoint(replica)
			} else if rule == nil {
				tx.endTask(task, cairn.TaskSucceeded, cairn.Fault{})
			}
			continue
		case !fault.Healthy():
			tx.abortTask(task, cairn.TaskFailed, fault)
			continue
		case task.Step == cairn.StepCreating && replica.Have.Presence == cairn.Present && replica.Have.Fault.Healthy():
			row.Step = cairn.StepOpening
		case task.Step == cairn.StepAttaching && rule.State == cairn.RuleActive:
			row.Step = cairn.StepTransferring
		}
		row.Fault = replica.Have.Fault
		tx.updateTask(&row)
	}
}
