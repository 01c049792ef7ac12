package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// lock is a row of lockTable.
type lock struct {
	// holder is the kind of task that holds the lock.
	holder cairn.TaskKind
	// check returns the error for a conflicting request if the lock is held, else nil.
	check func(v *View, s *cairn.Share, holder cairn.TaskKind) error
	// allows lists the kinds that may start meanwhile.
	allows []cairn.TaskKind
}

// recovery holds the lock of a share from RestoreState until its replicas have been compared.
const recovery cairn.TaskKind = "recovery"

// lockTable is the only definition of which tasks may run together on a share. The first row that
// is held and does not allow the new kind rejects it. Old logs are replayed with this table, so a
// cell between two kinds of an earlier command version must never change.
//
// Locks are derived from the rows, not from task records: a share that an older version is
// creating has no record, and is locked all the same.
var lockTable = func() []lock {
	type kinds = []cairn.TaskKind
	var (
		rules     = kinds{cairn.TaskAllow}
		remove    = kinds{cairn.TaskDelete}
		read      = kinds{cairn.TaskBackup, cairn.TaskExport}
		fill      = kinds{cairn.TaskRestore, cairn.TaskImport}
		inPlace   = kinds{cairn.TaskExtend, cairn.TaskShrink, cairn.TaskRevert, cairn.TaskPromote, cairn.TaskSnapshot, cairn.TaskAddReplica, cairn.TaskTransfer}
		elsewhere = kinds{cairn.TaskMove, cairn.TaskRetype, cairn.TaskUnmanage}
	)
	return []lock{
		{cairn.TaskRestore, (*View).checkExclusive, remove},
		{cairn.TaskImport, (*View).checkExclusive, remove},
		{cairn.TaskManage, (*View).checkExclusive, rules},
		{cairn.TaskUnmanage, (*View).checkExclusive, nil},
		{cairn.TaskExtend, (*View).checkExclusive, slices.Concat(rules, read)},
		{cairn.TaskShrink, (*View).checkExclusive, slices.Concat(rules, read)},
		{cairn.TaskPromote, (*View).checkExclusive, slices.Concat(rules, read)},
		{cairn.TaskRevert, (*View).checkExclusive, rules},
		{cairn.TaskCreate, (*View).checkCreating, slices.Concat(rules, remove, fill)},
		{recovery, (*View).checkRecovery, slices.Concat(rules, remove)},
		{cairn.TaskDelete, (*View).checkDeleted, remove},
		{cairn.TaskGroupSnapshot, (*View).checkGroupSnapshot, slices.Concat(rules, remove, read)},
		{cairn.TaskFailover, (*View).checkTakeover, slices.Concat(rules, remove)},
		{cairn.TaskMove, (*View).checkMoving, slices.Concat(rules, remove, read, inPlace)},
		{cairn.TaskBackup, (*View).checkReading, slices.Concat(rules, remove, read, inPlace, elsewhere)},
		{cairn.TaskExport, (*View).checkReading, slices.Concat(rules, remove, read, inPlace, elsewhere)},
	}
}()

// admit returns the share if a task of that kind may start on it now.
func (v *View) admit(id cairn.ShareID, kind cairn.TaskKind) (*cairn.Share, error) {
	s := v.Share(id)
	if s == nil {
		return nil, missing(cairn.KindShare, id)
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
	_, err := v.admit(id, kind)
	return err
}

// isFilling reports whether a restore or import is running. It also locks out the changes that
// start no task, and so do not consult lockTable.
func (v *View) isFilling(id cairn.ShareID) bool { return v.isRestoring(id) || v.Importing(id) != nil }

func (v *View) busy(s *cairn.Share, t *cairn.Task) error {
	return cause(cairn.ErrBusy, "%s: task %s (%s) is running", s.Ref(), t.ID, t.Kind)
}

func (v *View) checkExclusive(s *cairn.Share, holder cairn.TaskKind) error {
	if task := v.Task(s.ID); task.Running() && task.Kind == holder {
		return v.busy(s, task)
	}
	return nil
}

func (v *View) checkReading(s *cairn.Share, holder cairn.TaskKind) error {
	if task := first(v.running.by(runningByOwner, ownerKey(s.ID)+ownerKey(holder))); task != nil {
		return v.busy(s, task)
	}
	return nil
}

func (*View) checkCreating(s *cairn.Share, _ cairn.TaskKind) error {
	if s.Status == cairn.StatusCreating {
		return cause(cairn.ErrPrecondition, "%s: is %s, not available", s.Ref(), s.Status)
	}
	return nil
}

func (*View) checkRecovery(s *cairn.Share, _ cairn.TaskKind) error {
	if s.Restored != 0 && s.Status == cairn.StatusAvailable {
		return cause(cairn.ErrPrecondition, "%s: %s", s.Ref(), s.Fault.Message)
	}
	return nil
}

func (*View) checkDeleted(s *cairn.Share, _ cairn.TaskKind) error {
	switch {
	case s.Status == cairn.StatusDeleting:
		return cause(cairn.ErrPrecondition, "%s: is %s, not available", s.Ref(), s.Status)
	case s.Bin.At != 0:
		return cairn.CauseDeleted.Wrap(cause(cairn.ErrPrecondition, "%s: is deleted; restore it first", s.Ref()), s.Ref().Kind, s.Name, s.Project)
	}
	return nil
}

func (v *View) checkGroupSnapshot(s *cairn.Share, _ cairn.TaskKind) error {
	if of := v.cutting(s.ID); of != nil {
		return cause(cairn.ErrBusy, "%s: snapshot %s of group %s is being created", s.Ref(), of.Name, v.Group(of.Group).Name)
	}
	return nil
}

// checkTakeover also fails during a revert or promotion, whose own rows come first.
func (v *View) checkTakeover(s *cairn.Share, _ cairn.TaskKind) error {
	if v.Replica(s.Active).Want.Revert != "" {
		return cause(cairn.ErrBusy, "%s: replica %s is still taking over", s.Ref(), s.Active)
	}
	return nil
}

func (v *View) checkMoving(s *cairn.Share, _ cairn.TaskKind) error {
	if move := v.Move(s.ID); move.Running() {
		return cairn.CauseMoving.Wrap(cause(cairn.ErrBusy, "%s: is moving to pool %s; wait for the move, or cancel it", s.Ref(), v.labelOf(move.Target)),
			s.Ref(), s.Project)
	}
	return nil
}
