package fsm

import (
	"cmp"

	"github.com/cairn-storage/cairn"
)

// effect is a set of the ways in which requests change a share. A lock allows some of them. Old logs
// are replayed with these rules, so whether two released kinds conflict must never change.
type effect uint

const (
	changesRules effect = 1 << iota
	deletesShare
	readsData
	replacesData
	changesInPlace
	relocates
	// changesSettings is also the effect of the commands that have no task, such as a rename.
	changesSettings
	verifiesData
	// ignoresLocks is for repairs, for removals of parts, and for tasks that have no share yet.
	ignoresLocks

	// harmless effects neither need nor change a particular state of the data.
	harmless = changesSettings | verifiesData
)

// lock describes the requests that a running task rejects.
type lock struct {
	allows effect
	// check returns the error for a conflicting request if the lock is held. It reads the share's
	// rows, because an operation that a schedule or an older version started has no task record. If
	// it is nil, the lock is held while such a record exists.
	check func(*View, *cairn.Share) error
}

func noLock() *lock { return &lock{allows: ^effect(0)} }

// allowedInRecovery applies from RestoreState until the share's replicas have been compared.
const allowedInRecovery = changesRules | deletesShare | harmless

// checkEffect returns the error of the first held lock that does not allow the effect.
func (v *View) checkEffect(s *cairn.Share, e effect) error {
	if e == ignoresLocks {
		return nil
	}
	if task := v.Task(s.ID); task.Running() && OperationOf(task.Kind).lock.allows&e == 0 {
		return v.busyError(s, task)
	}
	return v.checkNonExclusiveLocks(s, e)
}

func (v *View) checkNonExclusiveLocks(s *cairn.Share, e effect) error {
	if err := v.checkNotRecovering(s); err != nil && allowedInRecovery&e == 0 {
		return err
	}
	for _, op := range operations {
		switch {
		case op.isExclusive || op.lock.allows&e != 0:
		case op.lock.check != nil:
			if err := op.lock.check(v, s); err != nil {
				return err
			}
		default:
			if task := firstRow(scanIndex(v.running, runningByOwner, ownerKey(s.ID)+ownerKey(op.Kind))); task != nil {
				return v.busyError(s, task)
			}
		}
	}
	return nil
}

// shareIfTaskCanStart returns the share, or an error if its locks prevent a task of that kind from
// starting now.
func (v *View) shareIfTaskCanStart(id cairn.ShareID, kind cairn.TaskKind) (*cairn.Share, error) {
	s := v.Share(id)
	if s == nil {
		return nil, notFoundError(cairn.KindShare, id)
	}
	if err := cmp.Or(v.checkEffect(s, OperationOf(kind).effect), v.checkAllowedWhileEncrypting(s, kind)); err != nil {
		return nil, err
	}
	return s, nil
}

// CheckLocks returns why a task of that kind cannot start on the share now, or nil.
func (v *View) CheckLocks(id cairn.ShareID, kind cairn.TaskKind) error {
	_, err := v.shareIfTaskCanStart(id, kind)
	return err
}

// checkCanChangeSettings is the lock check of the commands that have no task.
func (v *View) checkCanChangeSettings(s *cairn.Share) error {
	if s.Deleted() {
		return wrapf(cairn.ErrPrecondition, "%s: is being deleted", s.Ref())
	}
	return v.checkEffect(s, changesSettings)
}

func (v *View) busyError(s *cairn.Share, t *cairn.Task) error {
	if IsReplicating(t) {
		return wrapf(cairn.ErrBusy, "%s: task %s (%s) only waits for the standbys; cancelling it is safe and ends only the wait, but a failover before they catch up would undo the %[3]s", s.Ref(), t.ID, t.Kind)
	}
	return wrapf(cairn.ErrBusy, "%s: task %s (%s) is running", s.Ref(), t.ID, t.Kind)
}

func (*View) checkNotRecovering(s *cairn.Share) error {
	if s.Restored != 0 && s.Status == cairn.StatusAvailable {
		return wrapf(cairn.ErrPrecondition, "%s: %s", s.Ref(), s.Fault.Message)
	}
	return nil
}
