package fsm

import (
	"errors"
	"slices"

	"github.com/cairn-storage/cairn"
)

// A disk can damage data without an error, so the replica that is about to be discarded may be the
// only good copy. A command with VerifiesFirst therefore only starts a verification, and a later one
// discards the replica. All progress is in the rows, so a crash repeats at most one snapshot.

// VerificationVersion is the command version from which removals and retypes verify the data first.
const VerificationVersion = 11

// ReportComparison records one step of a standby's comparison with the active replica. The standby's
// node proposes it. At most one of the fields from Snapshot on is set; without any, the comparison is
// complete and has found no difference.
type ReportComparison struct {
	Node    cairn.NodeID
	Replica cairn.ReplicaID
	// StartedAt and Against identify the comparison.
	StartedAt int64
	Against   cairn.ReplicaID
	// Snapshot is equal on both replicas.
	Snapshot             cairn.SnapshotID
	Obstacle, Difference string
}

// FinishVerification performs the removal or retype of a task whose verification has ended, or fails
// the task. The node of the active replica proposes it.
type FinishVerification struct {
	Node  cairn.NodeID
	Share cairn.ShareID
	Task  cairn.TaskID
}

func (*ReportComparison) opCode() Op                  { return OpReportComparison }
func (c *ReportComparison) idempotencyTarget() string { return "replica/" + string(c.Replica) }

func (*FinishVerification) opCode() Op                  { return OpFinishVerification }
func (c *FinishVerification) idempotencyTarget() string { return "task/" + string(c.Task) }

// needsVerification reports whether a standby may be the only good copy, and can be read. One that
// is dead or known to be damaged must stay removable.
func (v *View) needsVerification(s *cairn.Share, r *cairn.Replica) bool {
	wasComplete := r.DisplayState() == cairn.ReplicaInSync || r.OutOfSyncAt != 0
	if r.ID == s.Active || s.Status != cairn.StatusAvailable || s.Deleted() || !wasComplete ||
		r.Want.Presence != cairn.Present || r.Have.Presence != cairn.Present || r.Want.Discard || !r.Corrupt.Healthy() {
		return false
	}
	if v.MirrorSet(s.ID) == nil {
		// A standby in a full pool counts as lost, but can still be read.
		return !v.IsLost(r) || v.IsOutOfSpace(r) && !v.isUnreachable(r) && !v.IsCutOff(r)
	}
	remaining := 0
	for other := range v.ReplicasOf(s.ID) {
		if other.ID != r.ID && other.State != cairn.ReplicaOutOfSync && !v.IsLost(other) {
			remaining++
		}
	}
	// Two replicas with checksums repair each other. A mirror without space may hold writes back.
	return remaining < 2 && !v.IsLost(r) && !r.Have.LacksSpace
}

// mustStartVerification reports whether the standby needs a verification that has not started.
func (v *View) mustStartVerification(s *cairn.Share, r *cairn.Replica) bool {
	return r.Verification.StartedAt == 0 && v.needsVerification(s, r)
}

// isVerifying reports whether the standby's verification has started, and has no result yet.
func (v *View) isVerifying(s *cairn.Share, r *cairn.Replica) bool {
	if r.Verification.StartedAt == 0 || !v.needsVerification(s, r) {
		return false
	}
	if set := v.MirrorSet(s.ID); set != nil {
		return awaitsScrub(set)
	}
	return !r.Verification.IsComplete || r.Verification.Against != s.Active
}

func awaitsScrub(set *cairn.MirrorSet) bool { return set.Scrub.Last.Requests != set.Scrub.Requests }

// IsComparing reports whether the replica's node must compare it with the active replica now.
func (v *View) IsComparing(r *cairn.Replica) bool {
	return r.Verification.StartedAt != 0 && v.MirrorSet(r.Share) == nil && v.isVerifying(v.Share(r.Share), r)
}

// hasDifference reports whether the replica differs from another one that the share still has.
func (v *View) hasDifference(r *cairn.Replica) bool {
	return r.Verification.Difference != "" && v.isRetained(r.Verification.Against) && r.Want.Presence == cairn.Present
}

// CheckVerified returns ErrBusy while the verification of a standby runs, and ErrPrecondition if it
// has shown that the standby may be needed.
func (v *View) CheckVerified(s *cairn.Share, r *cairn.Replica) error {
	switch {
	case v.mustStartVerification(s, r):
		return nil
	case v.isVerifying(s, r):
		return wrapf(cairn.ErrBusy, "%s: waits for %s", r.Ref(), v.nameVerification(s))
	}
	return v.checkNotOnlyGoodCopy(s, r)
}

func (v *View) nameVerification(s *cairn.Share) string {
	if v.MirrorSet(s.ID) != nil {
		return "a scrub"
	}
	return "a comparison of the data"
}

// checkNotOnlyGoodCopy returns the finding of a verification. FinishVerification stores the error's
// text, so changing it needs a command version.
func (v *View) checkNotOnlyGoodCopy(s *cairn.Share, r *cairn.Replica) error {
	if v.hasDifference(r) {
		return wrapf(cairn.ErrPrecondition, "%s: %s", s.Ref(), v.describeDifference(r))
	}
	set := v.MirrorSet(s.ID)
	if set == nil || r.Verification.StartedAt == 0 {
		return nil
	}
	isElsewhere := func(d cairn.Damage) bool { return d.Replica != r.ID && v.isCurrentDamage(d) }
	if set.Scrub.Differences.Bytes == 0 && !slices.ContainsFunc(set.Scrub.Damage, isElsewhere) {
		return nil
	}
	return wrapf(cairn.ErrPrecondition, "%s: has damage that a scrub could not repair, so the replica in pool %s may be needed; resolve the damage and scrub again, or remove that replica by force",
		s.Ref(), v.poolLabelByID(r.Pool))
}

func (v *View) describeDifference(r *cairn.Replica) string {
	return "the replicas in the pools " + v.poolLabelByID(r.Pool) + " and " + v.poolLabelByID(v.Replica(r.Verification.Against).Pool) + " differ: " +
		r.Verification.Difference + "; find out which is intact, and promote it unless it is active; then remove the other by force, or cancel the move that has created it"
}

// startVerification starts or restarts the verification of a standby.
func (tx *Tx) startVerification(r *cairn.Replica) {
	tx.resetVerification(r.ID, max(tx.meta.At, r.Verification.StartedAt+1))
	if tx.MirrorSet(r.Share) != nil {
		tx.requestScrub(r.Share)
	}
}

// resetVerification discards the progress, but not a difference. A start time of 0 ends it.
func (tx *Tx) resetVerification(id cairn.ReplicaID, startedAt int64) {
	old := tx.Replica(id)
	if old == nil || old.Verification.StartedAt == 0 && startedAt == 0 {
		return
	}
	row := *old
	if row.Verification = (cairn.Verification{}); startedAt != 0 {
		row.Verification = cairn.Verification{StartedAt: startedAt, NextOrder: tx.nextSnapshotOrder(row.Share)}
	}
	if tx.hasDifference(old) {
		row.Verification.Against, row.Verification.Difference = old.Verification.Against, old.Verification.Difference
	}
	putRow(tx, tx.replicas, &row)
}

func (tx *Tx) requestScrub(id cairn.ShareID) {
	set := *tx.MirrorSet(id)
	set.Scrub.Requests++
	putRow(tx, tx.mirrorSets, &set)
}

func (c *ReportComparison) apply(tx *Tx) (string, error) {
	old := tx.Replica(c.Replica)
	if old == nil || old.Node != c.Node || !tx.IsComparing(old) || old.Verification.StartedAt != c.StartedAt || tx.Share(old.Share).Active != c.Against {
		return "", wrapf(cairn.ErrStale, "replica %s: is not being compared with replica %s on node %s", c.Replica, c.Against, c.Node)
	}
	row, share := *old, tx.Share(old.Share)
	state := &row.Verification
	if state.Against != c.Against {
		*state = cairn.Verification{StartedAt: c.StartedAt, NextOrder: state.NextOrder, Against: c.Against}
	}
	if state.Obstacle = truncateMessage(c.Obstacle); c.Snapshot != "" {
		state.Snapshot = max(state.Snapshot, c.Snapshot)
	} else if c.Obstacle == "" {
		state.IsComplete, state.Difference = true, truncateMessage(c.Difference)
	}
	putRow(tx, tx.replicas, &row)
	if c.Difference == "" {
		return string(c.Replica), nil
	}
	tx.emitEvent("replica.differs", share.Project, row.Ref(), share.Name, tx.describeDifference(&row))
	// The operator may prefer the old replica, and the move must not replace it again.
	if move := tx.Move(share.ID); move.Running() && move.From == row.ID && move.To == share.Active {
		held := *move
		held.Held = true
		putRow(tx, tx.moves, &held)
	}
	return string(c.Replica), nil
}

// HasVerification reports whether a removal or retype of the share has started a verification.
func (v *View) HasVerification(id cairn.ShareID) bool {
	if set := v.MirrorSet(id); set != nil && set.NextType != "" {
		return true
	}
	for r := range v.ReplicasOf(id) {
		if r.Verification.StartedAt != 0 && r.Want.Presence == cairn.Present {
			return true
		}
	}
	return false
}

// HasPostponedRemoval reports whether a user's removal of the replica waits for its verification.
func (v *View) HasPostponedRemoval(r *cairn.Replica) bool {
	removal := cairn.Task{Kind: cairn.TaskRemoveReplica, Share: r.Share, Subject: string(r.ID)}
	return r.Verification.StartedAt != 0 && firstRow(scanIndex(v.running, runningByOwner, runningTaskKey(&removal))) != nil
}

// NeedsScrub reports whether a verification waits for a scrub that can start now. It may replace a
// scheduled scrub, which started too early, but not one that a user waits for.
func (v *View) NeedsScrub(s *cairn.Share) bool {
	set, running := v.MirrorSet(s.ID), v.RunningScrub(s.ID)
	if set == nil || !awaitsScrub(set) || v.CheckCanScrub(s) != nil || running != nil && (!running.Planned || set.Scrub.Current.Requests == set.Scrub.Requests) {
		return false
	}
	return set.NextType != "" || slices.ContainsFunc(slices.Collect(v.ReplicasOf(s.ID)), func(r *cairn.Replica) bool { return v.isVerifying(s, r) })
}

// VerifiedTasks returns the share's tasks for which FinishVerification is due.
func (v *View) VerifiedTasks(s *cairn.Share) []*cairn.Task {
	return slices.DeleteFunc(v.RunningTasksOf(s.ID), func(t *cairn.Task) bool { return v.commandAfterVerification(t) == nil })
}

// commandAfterVerification returns the command that a task, which may be nil, has postponed. It
// returns nil if there is none, or if the verification still runs.
func (v *View) commandAfterVerification(t *cairn.Task) Command {
	if !t.Running() || v.moveOfTask(t) != nil || OperationOf(t.Kind).postponed == nil {
		return nil
	}
	return OperationOf(t.Kind).postponed(v, t)
}

func (c *FinishVerification) apply(tx *Tx) (string, error) {
	if _, err := tx.findShareActiveOn(c.Share, c.Node); err != nil {
		return "", err
	}
	task := tx.TaskByID(c.Task)
	next := tx.commandAfterVerification(task)
	if next == nil || task.Share != c.Share {
		return "", wrapf(cairn.ErrStale, "task %s: has no verification that has ended", c.Task)
	}
	err := tx.withSavepoint(func() (err error) {
		if retype, ok := next.(*RetypeShare); ok {
			return retype.applyAfterScrub(tx)
		}
		_, err = next.apply(tx)
		return err
	})
	if err == nil || errors.Is(err, cairn.ErrBusy) {
		return string(c.Task), err
	}
	fault := cairn.Fault{Code: cairn.FaultInUse, At: tx.meta.At, Message: truncateMessage(cairn.FaultOf(err).Message)}
	if errors.Is(err, cairn.ErrQuota) { // The texts of quota errors are not frozen.
		fault.Message = "its quota no longer allows the change"
	}
	tx.abortTask(task, cairn.TaskFailed, fault)
	return string(c.Task), nil
}

// verificationConditions returns a condition for each comparison that has found a difference, or
// cannot continue.
func (v *View) verificationConditions(s *cairn.Share) (all []cairn.Condition) {
	for r := range v.ReplicasOf(s.ID) {
		switch state := &r.Verification; {
		case v.hasDifference(r):
			all = append(all, cairn.Condition{Health: cairn.HealthAtRisk, Reason: cairn.ReasonReplicasDiffer, Since: state.StartedAt, Message: v.describeDifference(r)})
		case state.Obstacle != "" && v.IsComparing(r):
			all = append(all, cairn.Condition{
				Health: cairn.HealthDegraded, Reason: cairn.ReasonStandbyFault, Since: state.StartedAt,
				Message: "the standby in pool " + v.poolLabelByID(r.Pool) + " cannot be compared before its removal: " + state.Obstacle,
			})
		}
	}
	return all
}

// obstacleOf returns the fault of a task whose comparison cannot continue.
func obstacleOf(r *cairn.Replica) cairn.Fault {
	if r.Verification.Obstacle == "" {
		return cairn.Fault{}
	}
	return cairn.Fault{Code: cairn.FaultUnknown, At: r.Verification.StartedAt, Message: "cannot compare the replicas: " + r.Verification.Obstacle}
}
