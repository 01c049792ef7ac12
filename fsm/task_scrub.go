package fsm

import (
	"cmp"
	"iter"
	"slices"

	"github.com/cairn-storage/cairn"
)

func scrubOperation() *Operation {
	return &Operation{
		Kind:      cairn.TaskScrub,
		Runner:    RunByShare,
		Steps:     []string{cairn.StepQueued, cairn.StepComparing, cairn.StepWaiting},
		Activity:  "scrubbing",
		requests:  []Command{&StartScrub{}},
		succeeds:  "the replicas of a synchronous volume are compared",
		noReturn:  "none",
		effect:    verifiesData,
		lock:      noLock(),
		progress:  (*View).scrubProgress,
		waitsFor:  (*View).waitsForServingReplicas,
		permanent: permanentFaults{text: "fails if damage remains"},
		abort:     (*Tx).endTask,
		cancel:    cancellation{"yes", (*Tx).cancelByAborting},
		failover:  continuesAfterFailover(),

		canRunWhileEncrypting: true,
	}
}

func (v *View) scrubProgress(t *cairn.Task, s *cairn.Share) derivedTaskState {
	if v.MirrorSet(s.ID) == nil {
		return derivedTaskState{state: cairn.TaskCancelled}
	}
	return storedProgress(v, t, s)
}

// A scrub is a task that holds no lock. Its progress is in the volume's MirrorSet, so that any later
// primary continues it.

// StartScrub starts a scrub of a synchronous volume. Node is set unless a user requests it. A user's
// request replaces a running scrub, which may have passed the damage that the user suspects.
type StartScrub struct {
	Node  cairn.NodeID
	Share cairn.ShareID
	Task  cairn.TaskID
}

// ReportScrub records the progress of a scrub. Repeating it has no effect.
type ReportScrub struct {
	Node     cairn.NodeID
	Task     cairn.TaskID
	Progress cairn.ScrubProgress
	// Obstacle is why the scrub cannot continue now, or "".
	Obstacle   string
	IsComplete bool
}

func (*StartScrub) opCode() Op                  { return OpStartScrub }
func (c *StartScrub) idempotencyTarget() string { return "share/" + string(c.Share) + "/scrub" }

func (*ReportScrub) opCode() Op                  { return OpReportScrub }
func (c *ReportScrub) idempotencyTarget() string { return "task/" + string(c.Task) }

// MirrorSets yields the sets of all volumes that are or were synchronous.
func (v *View) MirrorSets() iter.Seq[*cairn.MirrorSet] { return scanRows(v.mirrorSets, "") }

// RunningScrub returns the task of a volume's running scrub, or nil.
func (v *View) RunningScrub(id cairn.ShareID) *cairn.Task {
	return firstRow(scanIndex(v.running, runningByOwner, ownerKey(id)+ownerKey(cairn.TaskScrub)))
}

// CheckCanScrub returns why a scrub of the share cannot start, or nil.
func (v *View) CheckCanScrub(share *cairn.Share) error {
	if v.MirrorSet(share.ID) == nil {
		return wrapf(cairn.ErrNotSupported, "%s: is not replicated synchronously, so it has no mirrors to compare", share.Ref())
	}
	return v.CheckLocks(share.ID, cairn.TaskScrub)
}

func (c *StartScrub) apply(tx *Tx) (string, error) {
	share := tx.Share(c.Share)
	if share == nil {
		return "", notFoundError(cairn.KindShare, c.Share)
	}
	if err := cmp.Or(checkID(cairn.KindTask, c.Task), tx.CheckCanScrub(share)); err != nil {
		return "", err
	}
	isPlanned := c.Node != "" && !tx.NeedsScrub(share) // A user waits for a verification.
	switch running := tx.RunningScrub(share.ID); {
	case tx.TaskByID(c.Task) != nil:
		return "", wrapf(cairn.ErrExists, "task %s: that identifier is taken", c.Task)
	case c.Node != "" && tx.Replica(share.Active).Node != c.Node:
		return "", wrapf(cairn.ErrStale, "%s: its primary is not on node %s", share.Ref(), c.Node)
	case running != nil && (isPlanned || !running.Planned):
		return "", tx.busyError(share, running)
	case running != nil:
		tx.endTask(running, cairn.TaskCancelled, cairn.Fault{})
	}
	tx.startTask(share, &cairn.Task{ID: c.Task, Kind: cairn.TaskScrub, Step: cairn.StepQueued, Planned: isPlanned})
	set := *tx.MirrorSet(share.ID)
	set.Scrub.Current = cairn.Scrub{Task: c.Task, StartedAt: tx.meta.At, Requests: set.Scrub.Requests}
	putRow(tx, tx.mirrorSets, &set)
	return string(share.ID), nil
}

func (c *ReportScrub) apply(tx *Tx) (string, error) {
	old := tx.TaskByID(c.Task)
	if !old.Running() || old.Kind != cairn.TaskScrub {
		return "", wrapf(cairn.ErrStale, "task %s: is not a running scrub", c.Task)
	}
	share := tx.Share(old.Share)
	_, set, err := tx.findPrimary(c.Node, share.Active)
	if err != nil {
		return "", err
	}
	task, state := *old, &set.Scrub
	if c.Progress.IsBefore(&state.Current.Progress) {
		return "", wrapf(cairn.ErrStale, "task %s: has already reached offset %d", c.Task, state.Current.Progress.Offset)
	}
	c.emitFindings(tx, share, &state.Current.Progress)
	c.countRepairs(tx, &state.Current.Progress)
	tx.recordDamage(share, state, c.Progress.Damage)
	state.Current.Progress = c.Progress
	if c.Progress.Differences.Bytes > 0 {
		state.Differences, state.DifferentSince = c.Progress.Differences, cmp.Or(state.DifferentSince, tx.meta.At)
	}
	if c.IsComplete {
		c.complete(tx, share, &task, state)
	} else {
		if task.Step = cairn.StepComparing; c.Obstacle != "" {
			task.Step = cairn.StepWaiting + truncateMessage(c.Obstacle)
		}
		tx.updateTask(&task)
	}
	putRow(tx, tx.mirrorSets, &set)
	return string(c.Task), nil
}

// emitFindings emits one event for each repaired replica and one for the first difference, however
// much damage a scrub finds.
func (c *ReportScrub) emitFindings(tx *Tx, share *cairn.Share, before *cairn.ScrubProgress) {
	for _, id := range c.Progress.RepairedReplicas {
		if r := tx.Replica(id); r != nil && r.Share == share.ID && !slices.Contains(before.RepairedReplicas, id) {
			tx.emitEvent("replica.repaired", share.Project, r.Ref(), share.Name, tx.poolLabelByID(r.Pool))
		}
	}
	if before.Differences.Bytes == 0 && c.Progress.Differences.Bytes > 0 {
		tx.emitEvent("volume.replicas_differ", share.Project, share.Ref(), share.Name, c.Progress.Differences)
	}
}

// countRepairs adds the repairs since the last report to their pools.
func (c *ReportScrub) countRepairs(tx *Tx, before *cairn.ScrubProgress) {
	bytesOf := func(p *cairn.ScrubProgress, id cairn.ReplicaID) int64 {
		if i := slices.Index(p.RepairedReplicas, id); i >= 0 && i < len(p.RepairedByReplica) {
			return p.RepairedByReplica[i]
		}
		return 0
	}
	for _, id := range c.Progress.RepairedReplicas {
		if r := tx.Replica(id); r != nil {
			tx.countRepairs(r, bytesOf(&c.Progress, id)-bytesOf(before, id))
		}
	}
}

func (c *ReportScrub) complete(tx *Tx, share *cairn.Share, task *cairn.Task, state *cairn.ScrubState) {
	state.Last, state.Current = state.Current, cairn.Scrub{}
	state.Last.EndedAt, task.Result = tx.meta.At, c.Progress.Summary()
	tx.emitEvent("volume.scrubbed", share.Project, share.Ref(), share.Name, task.Result)
	forgetHealedDamage(state)
	if c.Progress.Differences.Bytes == 0 {
		state.Differences, state.DifferentSince = cairn.Differences{}, 0
	}
	if c.Progress.Differences.Bytes > 0 || len(c.Progress.Damage) > 0 {
		tx.endTask(task, cairn.TaskFailed, cairn.Fault{Code: cairn.FaultCorrupt, Message: truncateMessage(task.Result), At: tx.meta.At})
		return
	}
	tx.endTask(task, cairn.TaskSucceeded, cairn.Fault{})
}

// scrubConditions returns a condition if a scrub has found damage that it could not repair.
func (v *View) scrubConditions(s *cairn.Share) []cairn.Condition {
	set := v.MirrorSet(s.ID)
	if set == nil || set.Scrub.Differences.Bytes == 0 {
		return nil
	}
	return []cairn.Condition{{
		Health: cairn.HealthAtRisk, Reason: cairn.ReasonReplicasDiffer, Since: set.Scrub.DifferentSince,
		Message: "the replicas differ or are unreadable, and a scrub could not repair " + set.Scrub.Differences.String(),
	}}
}
