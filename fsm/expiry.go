package fsm

import (
	"fmt"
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
	if task.Kind == cairn.TaskPromote {
		return (&StopTask{Share: c.Share, Task: c.Task, Overdue: c.Overdue}).apply(tx)
	}
	node := tx.Node(tx.Replica(tx.Share(c.Share).Active).Node)
	why := fmt.Sprintf("node %s did not finish its check within %s", node.Name, time.Duration(c.Overdue))
	if !tx.abortRevert(c.Share, cairn.TaskFailed, cairn.Fault{Code: cairn.FaultTimeout, Message: why}) {
		return "", wrapf(cairn.ErrStale, "task %s: has no deadline", c.Task)
	}
	return string(c.Task), nil
}
