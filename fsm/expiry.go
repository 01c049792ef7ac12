package fsm

import (
	"time"

	"github.com/cairn-storage/cairn"
)

// ExpireShare purges a share whose retention in the recycle bin has expired. The node of its active
// replica proposes it. Binned is the deletion time, so a share that has since been restored is not
// purged.
type ExpireShare struct {
	Node   cairn.NodeID
	ID     cairn.ShareID
	Binned int64
}

// ExpireTask fails a task that has timed out after Overdue nanoseconds. The task is a promotion, or
// a revert in its check phase (the dry run). Node is the node that reconciles the share or its
// group, or "" for the leader. Replica must match the task's target replica. Rolling a promotion
// back changes the target, so a repeated ExpireTask cannot cancel the rollback.
type ExpireTask struct {
	Node    cairn.NodeID
	Share   cairn.ShareID
	Task    cairn.TaskID
	Replica cairn.ReplicaID
	Overdue int64
}

func (*ExpireShare) opCode() Op                  { return OpExpireShare }
func (c *ExpireShare) idempotencyTarget() string { return "share/" + string(c.ID) }

func (*ExpireTask) opCode() Op                  { return OpExpireTask }
func (c *ExpireTask) idempotencyTarget() string { return "share/" + string(c.Share) }

func (c *ExpireShare) apply(tx *Tx) (string, error) {
	share, err := tx.findShareActiveOn(c.ID, c.Node)
	if err != nil {
		return "", err
	}
	if c.Binned == 0 {
		return "", wrapf(cairn.ErrInvalid, "%s: only a share in the recycle bin can expire", share.Ref())
	}
	return (&DeleteShare{ID: c.ID, Binned: c.Binned}).apply(tx)
}

func (c *ExpireTask) apply(tx *Tx) (string, error) {
	task := tx.Task(c.Share)
	if !task.Running() || task.ID != c.Task || task.Replica != c.Replica {
		return "", wrapf(cairn.ErrStale, "task %s: has ended or is being rolled back", c.Task)
	}
	if c.Node != "" && (task.Group == "" || tx.GroupCoordinator(task.Group) != c.Node) {
		if _, err := tx.findShareActiveOn(c.Share, c.Node); err != nil {
			return "", err
		}
	}
	d := OperationOf(task.Kind).deadline
	if d == nil {
		return "", noDeadlineError(task)
	}
	return string(c.Task), d.expire(tx, task, time.Duration(c.Overdue))
}

// deadline limits how long the tasks of a kind may run.
type deadline struct {
	appliesTo func(*cairn.Task) bool
	timeout   func(v *View, t *cairn.Task, pause time.Duration) time.Duration
	expire    func(tx *Tx, t *cairn.Task, after time.Duration) error
}

func noDeadlineError(t *cairn.Task) error {
	return wrapf(cairn.ErrStale, "task %s: has no deadline", t.ID)
}

// HasDeadline reports whether a running task of this kind can expire.
func (o *Operation) HasDeadline(t *cairn.Task) bool {
	return o.deadline != nil && o.deadline.appliesTo(t)
}

// TaskTimeout returns how long a running task may run, or 0 if it cannot expire in its current step.
// pause is how long a promotion may block writes.
func (v *View) TaskTimeout(t *cairn.Task, pause time.Duration) time.Duration {
	if op := OperationOf(t.Kind); op.HasDeadline(t) {
		return op.deadline.timeout(v, t, pause)
	}
	return 0
}
