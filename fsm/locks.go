package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// lock is one row of lockTable: a kind of task, and the kinds that may run concurrently with it.
type lock struct {
	// holder is the kind of task that holds the lock.
	holder cairn.TaskKind
	// check returns the error for a conflicting request if the lock is held, else nil.
	check func(v *View, s *cairn.Share, holder cairn.TaskKind) error
	// allows lists the kinds of tasks that may start while the lock is held.
	allows []cairn.TaskKind
}

// recovery is the pseudo task kind that locks a share from RestoreState until its replicas have
// been compared.
const recovery cairn.TaskKind = "recovery"

// lockTable is the only definition of which tasks may run concurrently on a share. A new task is
// rejected by the first held lock that does not allow its kind. Old logs are replayed with this
// table, so whether two task kinds of an earlier command version conflict must never change.
//
// Locks are derived from the share's rows, not from task records. A share that an older version is
// creating has no task record but is still locked.
var lockTable = func() []lock {
	type kinds = []cairn.TaskKind
	var (
		rules    = kinds{cairn.TaskAllow}
		remove   = kinds{cairn.TaskDelete}
		read     = kinds{cairn.TaskBackup, cairn.TaskExport}
		populate = kinds{cairn.TaskRestore, cairn.TaskImport}
		inPlace  = kinds{cairn.TaskExtend, cairn.TaskShrink, cairn.TaskRevert, cairn.TaskPromote, cairn.TaskSnapshot, cairn.TaskAddReplica, cairn.TaskTransfer}
		relocate = kinds{cairn.TaskMove, cairn.TaskRetype, cairn.TaskUnmanage}
	)
	return []lock{
		{cairn.TaskRestore, (*View).checkNoExclusiveTask, remove},
		{cairn.TaskImport, (*View).checkNoExclusiveTask, remove},
		{cairn.TaskManage, (*View).checkNoExclusiveTask, rules},
		{cairn.TaskUnmanage, (*View).checkNoExclusiveTask, nil},
		{cairn.TaskExtend, (*View).checkNoExclusiveTask, slices.Concat(rules, read)},
		{cairn.TaskShrink, (*View).checkNoExclusiveTask, slices.Concat(rules, read)},
		{cairn.TaskPromote, (*View).checkNoExclusiveTask, slices.Concat(rules, read)},
		{cairn.TaskRevert, (*View).checkNoExclusiveTask, rules},
		{cairn.TaskCreate, (*View).checkNotCreating, slices.Concat(rules, remove, populate)},
		{recovery, (*View).checkNotRecovering, slices.Concat(rules, remove)},
		{cairn.TaskDelete, (*View).checkNotDeleted, remove},
		{cairn.TaskGroupSnapshot, (*View).checkNoPendingGroupSnapshot, slices.Concat(rules, remove, read)},
		{cairn.TaskFailover, (*View).checkNoPendingTakeover, slices.Concat(rules, remove)},
		{cairn.TaskMove, (*View).checkNotMoving, slices.Concat(rules, remove, read, inPlace)},
		{cairn.TaskBackup, (*View).checkNoRunningTaskOfKind, slices.Concat(rules, remove, read, inPlace, relocate)},
		{cairn.TaskExport, (*View).checkNoRunningTaskOfKind, slices.Concat(rules, remove, read, inPlace, relocate)},
	}
}()

// shareIfTaskCanStart returns the share, or an error if its locks prevent a task of that kind from
// starting now.
func (v *View) shareIfTaskCanStart(id cairn.ShareID, kind cairn.TaskKind) (*cairn.Share, error) {
	s := v.Share(id)
	if s == nil {
		return nil, notFoundError(cairn.KindShare, id)
	}
	for _, l := range lockTable {
		if slices.Contains(l.allows, kind) {
			continue
		}
		if err := l.check(v, s, l.holder); err != nil {
			return nil, err
		}
	}
	return s, nil
}

// CheckLocks returns why a task of that kind cannot start on the share now, or nil.
func (v *View) CheckLocks(id cairn.ShareID, kind cairn.TaskKind) error {
	_, err := v.shareIfTaskCanStart(id, kind)
	return err
}

// isRestoringOrImporting reports whether a restore or import of the share is running. Commands that
// start no task do not consult lockTable, and check this instead.
func (v *View) isRestoringOrImporting(id cairn.ShareID) bool {
	return v.isRestoring(id) || v.RunningImport(id) != nil
}

func (v *View) busyError(s *cairn.Share, t *cairn.Task) error {
	if IsReplicating(t) {
		return wrapf(cairn.ErrBusy, "%s: task %s (%s) only waits for the standbys; cancelling it is safe and ends only the wait, but a failover before they catch up would undo the %[3]s", s.Ref(), t.ID, t.Kind)
	}
	return wrapf(cairn.ErrBusy, "%s: task %s (%s) is running", s.Ref(), t.ID, t.Kind)
}

func (v *View) checkNoExclusiveTask(s *cairn.Share, holder cairn.TaskKind) error {
	if task := v.Task(s.ID); task.Running() && task.Kind == holder {
		return v.busyError(s, task)
	}
	return nil
}

func (v *View) checkNoRunningTaskOfKind(s *cairn.Share, holder cairn.TaskKind) error {
	if task := firstRow(scanIndex(v.running, runningByOwner, ownerKey(s.ID)+ownerKey(holder))); task != nil {
		return v.busyError(s, task)
	}
	return nil
}

func (*View) checkNotRecovering(s *cairn.Share, _ cairn.TaskKind) error {
	if s.Restored != 0 && s.Status == cairn.StatusAvailable {
		return wrapf(cairn.ErrPrecondition, "%s: %s", s.Ref(), s.Fault.Message)
	}
	return nil
}
