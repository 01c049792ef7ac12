package fsm

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

func rebalanceOperation() *Operation {
	return &Operation{
		Kind:       cairn.TaskRebalance,
		Runner:     RunByLeader,
		Steps:      []string{"done"},
		Activity:   "rebalancing",
		requests:   []Command{&StartRebalance{}},
		succeeds:   "its moves or promotions have ended",
		noReturn:   "none",
		effect:     ignoresLocks,
		lock:       noLock(),
		hasNoShare: true,
		progress:   storedProgress,
		describe:   (*View).fillRebalanceProgress,
		waitsFor:   (*View).waitsForRebalancePart,
		permanent:  permanentFaults{text: "fails with a part"},
		abort:      (*Tx).endTask,
		cancel:     cancellation{"yes; a part that has started continues", (*Tx).cancelByAborting},
		failover:   continuesAfterFailover(),
	}
}

func (v *View) waitsForRebalancePart(*cairn.Task) string {
	if r := v.Rebalance(); r != nil && len(r.Parts) > 0 {
		return "task " + string(r.Parts[0])
	}
	return "a slot for its next part"
}

// A rebalance is a task that starts moves or promotions, called shifts, as its subtasks. The task
// records how many shifts it may start and which ones are running, but not the plan. A plan of
// promotions can have 25,000 entries, and every leader can recompute the remainder from the rows.

// maxRebalanceWarnings is the maximum number of skipped moves or promotions that a rebalance lists
// in its warnings.
const maxRebalanceWarnings = 10

// StartRebalance starts a rebalance of at most Total moves or promotions, or joins a running
// rebalance of the same kind. An operator's rebalance cancels an automatic one.
type StartRebalance struct {
	Task  cairn.TaskID
	Roles bool // rebalance with promotions instead of moves
	Total int64
	// IsAutomatic is set with Roles if the leader starts the rebalance. It then promotes only the
	// standbys of displaced volumes.
	IsAutomatic bool `json:",omitempty" since:"11"`
}

// AdvanceRebalance starts the next step of a rebalance, as a subtask with the ID in Part. The step
// either promotes Replica or moves it to the placement in To. If Skip is set, the command starts
// nothing and records Skip as the reason why the step was rejected. Handled must equal
// Rebalance.Handled, so a duplicate command is rejected.
type AdvanceRebalance struct {
	Task    cairn.TaskID
	Handled int64
	Share   cairn.ShareID
	Replica cairn.ReplicaID
	To      Placement
	Part    cairn.TaskID
	Skip    string
}

// FinishRebalance ends a rebalance that has a failed subtask or no running subtasks.
type FinishRebalance struct {
	Task cairn.TaskID
}

func (*StartRebalance) opCode() Op                { return OpStartRebalance }
func (*StartRebalance) idempotencyTarget() string { return "rebalance" }

func (*AdvanceRebalance) opCode() Op                { return OpAdvanceRebalance }
func (*AdvanceRebalance) idempotencyTarget() string { return "rebalance" }

func (*FinishRebalance) opCode() Op                { return OpFinishRebalance }
func (*FinishRebalance) idempotencyTarget() string { return "rebalance" }

// Rebalance is the state of a running rebalance. It is stored as JSON in its task's Params.
type Rebalance struct {
	Roles   bool           `json:"roles"`
	Total   int64          `json:"total"`
	Handled int64          `json:"handled"` // number of moves or promotions started or skipped
	Skipped int64          `json:"skipped"`
	Parts   []cairn.TaskID `json:"parts"` // subtasks that have not succeeded

	IsAutomatic bool `json:"automatic,omitempty"`

	Task   *cairn.Task `json:"-"`
	Failed *cairn.Task `json:"-"` // a subtask that failed or was cancelled
}

// Rebalance returns the running rebalance, or nil.
func (v *View) Rebalance() *Rebalance {
	task := firstRow(scanIndex(v.running, runningByOwner, runningTaskKey(&cairn.Task{Kind: cairn.TaskRebalance})))
	if task == nil {
		return nil
	}
	r := &Rebalance{Task: task}
	// Ignore the error: this package always stores valid JSON in Params.
	_ = json.Unmarshal([]byte(task.Params), r)
	r.Parts = slices.DeleteFunc(r.Parts, func(id cairn.TaskID) bool {
		part := v.TaskByID(id)
		// Drop subtasks that have succeeded or no longer exist because their share was deleted.
		if part == nil || part.State == cairn.TaskSucceeded {
			return true
		}
		if !part.Running() {
			r.Failed = part
		}
		return false
	})
	return r
}

// UnfinishedRebalances returns the retained rebalances that have failed or were cancelled.
func (v *View) UnfinishedRebalances() []*cairn.Task {
	return slices.DeleteFunc(v.ClusterTasks(true), func(t *cairn.Task) bool {
		return t.Kind != cairn.TaskRebalance || t.Running() || t.State == cairn.TaskSucceeded
	})
}

// taskWithCurrentParams returns a copy of the rebalance's task with up-to-date Params.
func (r *Rebalance) taskWithCurrentParams() *cairn.Task {
	row := *r.Task
	params, _ := json.Marshal(r) // Marshaling numbers and strings cannot fail.
	row.Params = string(params)
	return &row
}

// fillRebalanceProgress sets the progress of the running rebalance, and the state of its current
// move, in out.
func (v *View) fillRebalanceProgress(out *cairn.Task) {
	r := v.Rebalance()
	if r == nil {
		return
	}
	out.Step = fmt.Sprintf("%d of %d done", r.Handled-int64(len(r.Parts)), r.Total)
	if len(r.Parts) == 0 {
		out.Step += ", waiting for a slot"
	} else if part := v.DescribeTask(v.TaskByID(r.Parts[0])); part.Running() && !r.Roles {
		out.Step += fmt.Sprintf(", %s: %s", v.Share(part.Share).Ref(), part.Step)
		out.Fault, out.Blocked = v.subtaskFault(part), part.Blocked
	}
}

func (c *StartRebalance) apply(tx *Tx) (string, error) {
	if err := checkID(cairn.KindTask, c.Task); err != nil {
		return "", err
	}
	if r := tx.Rebalance(); r != nil && r.IsAutomatic && !c.IsAutomatic {
		tx.endTask(r.taskWithCurrentParams(), cairn.TaskCancelled, cairn.Fault{})
	}
	switch r := tx.Rebalance(); {
	case r == nil:
		r = &Rebalance{Roles: c.Roles, Total: c.Total, IsAutomatic: c.IsAutomatic, Task: &cairn.Task{ID: c.Task, Kind: cairn.TaskRebalance}}
		tx.startTask(nil, r.taskWithCurrentParams())
		if c.IsAutomatic {
			tx.emitEvent("cluster.rebalancing", "", clusterRef(tx.Cluster()), c.Total, c.Task)
		}
	case r.Roles == c.Roles:
		tx.task = r.Task.ID
	default:
		return "", wrapf(cairn.ErrBusy, "rebalance: task %s is a rebalance of the other kind; wait for it, or cancel it", r.Task.ID)
	}
	return string(tx.task), nil
}

func (tx *Tx) runningRebalance(id cairn.TaskID) (*Rebalance, error) {
	if r := tx.Rebalance(); r != nil && r.Task.ID == id {
		return r, nil
	}
	return nil, wrapf(cairn.ErrStale, "rebalance: task %s has ended", id)
}

func (c *AdvanceRebalance) apply(tx *Tx) (string, error) {
	r, err := tx.runningRebalance(c.Task)
	if err != nil {
		return "", err
	}
	switch {
	case r.Handled != c.Handled || r.Handled >= r.Total || r.Failed != nil:
		err = wrapf(cairn.ErrStale, "rebalance: shift %d is not the next one", c.Handled+1)
	case c.Skip != "":
		r.Skipped++
	case r.IsAutomatic && (tx.Share(c.Share) == nil || !tx.Share(c.Share).IsDisplaced):
		err = wrapf(cairn.ErrStale, "rebalance: volume %s was deleted or promoted meanwhile", c.Share)
	case r.Roles:
		r.Parts = append(r.Parts, c.Part)
		_, err = (&PromoteShare{Share: c.Share, Replica: c.Replica, Task: c.Part}).apply(tx)
	default:
		r.Parts = append(r.Parts, c.Part)
		_, err = (&MoveShare{Share: c.Share, Task: c.Part, From: c.Replica, To: c.To}).apply(tx)
	}
	if err != nil {
		return "", err
	}
	r.Handled++
	row := r.taskWithCurrentParams()
	if c.Skip != "" && r.Skipped <= maxRebalanceWarnings {
		row.Warnings += "skipped " + c.Skip + "\n"
	}
	tx.updateTask(row)
	return string(c.Task), nil
}

func (c *FinishRebalance) apply(tx *Tx) (string, error) {
	r, err := tx.runningRebalance(c.Task)
	if err != nil {
		return "", err
	}
	state, fault := cairn.TaskSucceeded, cairn.Fault{}
	switch {
	case r.Failed != nil:
		part := *r.Failed
		part.Fault = cmp.Or(part.Fault, cairn.Fault{Code: cairn.FaultUnknown, Message: fmt.Sprintf("task %s (%s) was cancelled", part.ID, part.Kind), At: tx.meta.At})
		state, fault = cairn.TaskFailed, tx.subtaskFault(&part)
	case len(r.Parts) > 0:
		return "", wrapf(cairn.ErrStale, "rebalance: task %s is still running", r.Parts[0])
	case r.Skipped > 0 && r.Skipped == r.Handled:
		state, fault = cairn.TaskFailed, cairn.Fault{Code: cairn.FaultUnknown, Message: "no shift could start; the task's warnings have the reasons", At: tx.meta.At}
	}
	row := r.taskWithCurrentParams()
	if left := r.Total - r.Handled; left > 0 && state == cairn.TaskSucceeded {
		row.Warnings += fmt.Sprintf("skipped %d of %d: the cluster has changed, and the current plan no longer has them\n", left, r.Total)
	}
	row.Result = fmt.Sprintf("%d of %d done", r.Handled-r.Skipped-int64(len(r.Parts)), r.Total)
	tx.endTask(row, state, fault)
	return string(c.Task), nil
}
