package fsm

import (
	"cmp"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
)

// A task that calls a service outside the cluster can run on any node that is configured for that
// service. A node claims the task for one attempt. Task.Node is that node, and Task.Deadline is when
// the claim expires or, without a claim, when the next attempt is due. A claim only avoids duplicate
// work, so every attempt must be safe to repeat.

// The steps of a task that any node can run.
const (
	stepQueued  = "queued"
	stepCalling = "calling"
)

// The pause between two attempts grows with the age of the task.
const (
	minAttemptPause = time.Second
	maxAttemptPause = 5 * time.Minute
)

// ClaimTask starts an attempt of a task that any node can run.
type ClaimTask struct {
	Node     cairn.NodeID
	Task     cairn.TaskID
	Duration int64 // nanoseconds until the claim expires
}

// ReleaseTask reports the result of the attempt that ClaimTask has started.
type ReleaseTask struct {
	Node  cairn.NodeID
	Task  cairn.TaskID
	Fault cairn.Fault
}

func (*ClaimTask) opCode() Op                  { return OpClaimTask }
func (c *ClaimTask) idempotencyTarget() string { return "task/" + string(c.Task) }

func (*ReleaseTask) opCode() Op                  { return OpReleaseTask }
func (c *ReleaseTask) idempotencyTarget() string { return "task/" + string(c.Task) }

// isClaimed reports whether a node may still be working on the task.
func (v *View) isClaimed(t *cairn.Task, now int64) bool {
	node := v.Node(t.Node)
	return node != nil && node.State != cairn.NodeDown && now < t.Deadline
}

// NextTaskToClaim returns the task of a kind and repository that has been due for the longest time,
// or nil. Such tasks run one at a time, because a repository has an exclusive lock. A node that
// restarts gets its own claim again.
func (v *View) NextTaskToClaim(node cairn.NodeID, kind cairn.TaskKind, repository string, now int64) *cairn.Task {
	var due []*cairn.Task
	for t := range scanRows(v.running, "") {
		switch {
		case t.Kind != kind || t.Repository != repository:
		case v.isClaimed(t, now) && t.Node == node:
			return t
		case v.isClaimed(t, now):
			return nil
		case t.Node != "" || t.Deadline <= now:
			due = append(due, t)
		}
	}
	if len(due) == 0 {
		return nil
	}
	return slices.MinFunc(due, func(a, b *cairn.Task) int { return cmp.Compare(a.Deadline, b.Deadline) })
}

func (c *ClaimTask) apply(tx *Tx) (string, error) {
	task := getRow(tx.running, string(c.Task))
	if task == nil || OperationOf(task.Kind).Runner != RunByAnyNode {
		return "", wrapf(cairn.ErrStale, "task %s: is not a running task that a node can claim", c.Task)
	}
	if next := tx.NextTaskToClaim(c.Node, task.Kind, task.Repository, tx.meta.At); next == nil || next.ID != task.ID {
		return "", wrapf(cairn.ErrStale, "task %s (%s): is not due on node %s", task.ID, task.Kind, c.Node)
	}
	row := *task
	row.Step, row.Node, row.Deadline = stepCalling, c.Node, tx.meta.At+c.Duration
	tx.updateTask(&row)
	return string(c.Task), nil
}

func (c *ReleaseTask) apply(tx *Tx) (string, error) {
	task := getRow(tx.running, string(c.Task))
	if task == nil || task.Step != stepCalling || task.Node != c.Node {
		return "", wrapf(cairn.ErrStale, "task %s: is not claimed by node %s", c.Task, c.Node)
	}
	row, op := *task, OperationOf(task.Kind)
	row.Step, row.Node, row.Deadline, row.Fault = stepQueued, "", 0, tx.mergeFault(task.Fault, c.Fault)
	switch {
	case c.Fault.Healthy():
		tx.endTask(&row, cairn.TaskSucceeded, cairn.Fault{})
	case op.IsPermanent(c.Fault.Code):
		tx.abortTask(&row, cairn.TaskFailed, row.Fault)
	default:
		row.Deadline = tx.meta.At + min(max((tx.meta.At-task.StartedAt)/4, int64(minAttemptPause)), int64(maxAttemptPause))
		tx.updateTask(&row)
	}
	return string(c.Task), nil
}

// waitsForService names the service that a task calls, and the node that calls it.
func (v *View) waitsForService(t *cairn.Task, service string) string {
	if node := v.Node(t.Node); node != nil && node.State != cairn.NodeDown {
		return "node " + node.Name + ", " + service
	}
	if t.Fault.Healthy() {
		return "a node that is configured for " + service
	}
	return service
}
