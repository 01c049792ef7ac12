package fsm

import (
	"cmp"
	"iter"
	"time"

	"github.com/cairn-storage/cairn"
)

// moveOperation is stored in the moves table. AdvanceMove starts its steps, and reports end them.
func moveOperation() *Operation {
	return &Operation{
		Kind:      cairn.TaskMove,
		Runner:    RunByReplicas,
		Steps:     []string{string(MoveCopies), string(MoveHeld), string(MovePromotes), string(MoveRemoves)},
		Activity:  "moving",
		requests:  []Command{&MoveShare{}, &CutOver{}},
		succeeds:  "the old replica is removed",
		noReturn:  "the new replica takes over",
		effect:    relocates,
		lock:      &lock{allows: changesRules | deletesShare | readsData | changesInPlace | harmless, check: (*View).checkNotMoving},
		progress:  storedProgress,
		describe:  (*View).describeMove,
		receiver:  targetReplica,
		waitsFor:  (*View).waitsForMove,
		permanent: permanentFaults{[]cairn.FaultCode{cairn.FaultUnsupport}, "fails, and the new replica is removed"},
		abort:     (*Tx).abortMove,
		cancel:    cancellation{"yes", (*Tx).stopMove},
		failover:  continuesAfterFailover(),

		canRunWhileEncrypting: true,
	}
}

// MoveShare starts to move one replica of a share to another pool. If Held is set, the move pauses
// once the new replica is in sync, until a CutOver command. Lost means that the old replica is a
// lost or damaged standby; see View.IsLost and View.DamagedReplica. If that standby may have data that no
// other replica has, the new replica is still created, but the old one is not removed.
type MoveShare struct {
	Share cairn.ShareID
	Task  cairn.TaskID
	From  cairn.ReplicaID
	To    Placement
	Held  bool
	Lost  bool
}

// CutOver resumes a move that is paused before its cutover because MoveShare.Held was set.
type CutOver struct {
	Share cairn.ShareID
	Move  cairn.TaskID
}

// AdvanceMove performs the next step of a move, which the rows determine. The node of the active
// replica proposes it. Promotion is the task ID to use if that step is a promotion.
//
// Without Move, it removes the result of View.RetiringThirdReplica.
type AdvanceMove struct {
	Node      cairn.NodeID
	Share     cairn.ShareID
	Move      cairn.TaskID
	Promotion cairn.TaskID
	// VerifiesFirst starts a verification instead of a removal that needs one.
	VerifiesFirst bool `since:"11"`
}

func (*MoveShare) opCode() Op                  { return OpMoveShare }
func (c *MoveShare) idempotencyTarget() string { return "share/" + string(c.Share) + "/move" }

func (*CutOver) opCode() Op                  { return OpCutOver }
func (c *CutOver) idempotencyTarget() string { return "share/" + string(c.Share) + "/move" }

func (*AdvanceMove) opCode() Op                  { return OpAdvanceMove }
func (c *AdvanceMove) idempotencyTarget() string { return "share/" + string(c.Share) + "/move" }

// Each step of a move follows from the replicated state, so the node of the active replica can
// resume the move after any crash. The number of complete replicas never drops: the old replica is
// removed only once the new one is in sync, or is active and exported.
//
//	new replica is out of sync          its node pulls the data, like any standby
//	in sync, and the move is paused     an operator cuts over or cancels
//	in sync, old replica is active      a planned promotion, which may be cancelled and retried
//	in sync, old replica is a standby   the data is verified, and the old replica is removed
//	old replica's row is removed        the move has succeeded
//	new replica's row is removed        the move has failed

// MoveStep is the current step of a running move.
type MoveStep string

// The steps of a move, in their order.
const (
	MoveCopies   MoveStep = "copying"
	MoveHeld     MoveStep = "in sync"
	MovePromotes MoveStep = "cutting over"
	MoveRemoves  MoveStep = "removing the old copy"
)

// Move returns the newest move of the share.
func (v *View) Move(id cairn.ShareID) *cairn.Move { return getRow(v.moves, string(id)) }

// Moves yields the moves of a project, or of all if it is "", by project and share.
func (v *View) Moves(project cairn.ProjectID) iter.Seq[*cairn.Move] {
	return scanIndex(v.moves, movesByProject, projectPrefix(project))
}

// StepOf returns the current step of a running move.
func (v *View) StepOf(m *cairn.Move) MoveStep {
	from, to := v.Replica(m.From), v.Replica(m.To)
	switch {
	case from.Want.Presence != cairn.Present:
		return MoveRemoves
	case to.Role == cairn.RoleStandby && to.DisplayState() != cairn.ReplicaInSync:
		return MoveCopies
	case to.Role == cairn.RoleActive && !(to.Settled() && to.Have.Presence == cairn.Present && to.Want.Revert == "" && v.Node(to.Node).State == cairn.NodeUp):
		return MovePromotes
	case m.Held && to.Role == cairn.RoleStandby:
		return MoveHeld
	case from.Role == cairn.RoleActive && !v.isNeededAgain(m):
		return MovePromotes
	}
	return MoveRemoves
}

// CheckMoveCanAdvance returns the reason why a running move cannot take its next step now, or nil
// if AdvanceMove would take it.
func (v *View) CheckMoveCanAdvance(m *cairn.Move) error {
	share, from, step := v.Share(m.Share), v.Replica(m.From), v.StepOf(m)
	if step == MoveCopies || step == MoveHeld || from.Want.Presence != cairn.Present && !v.hasLostSource(m) {
		return wrapf(cairn.ErrStale, "%s: is %s", share.Ref(), step)
	}
	if _, err := v.shareIfTaskCanStart(m.Share, cairn.TaskPromote); err != nil {
		return err
	}
	clone := v.cloneInProgressFrom(from)
	switch {
	case step == MovePromotes && from.Role != cairn.RoleActive:
		return wrapf(cairn.ErrStale, "%s: replica %s is not served yet", share.Ref(), m.To)
	case step == MovePromotes && clone != nil && clone.CopyOf != "":
		return v.copyInProgressError(share, clone)
	case step == MovePromotes:
		return cmp.Or(v.checkPromotionCanSucceed(share, v.Replica(m.To)), v.CheckServerAvailable(share, v.Replica(m.To).Node))
	case clone != nil:
		return wrapf(cairn.ErrInUse, "%s: %s is being created from a snapshot on it", from.Ref(), clone.Ref())
	}
	if v.endsWithoutRemoval(m, from) {
		return nil
	}
	if other := v.AwaitedSibling(m); other != nil {
		return wrapf(cairn.ErrBusy, "%s: fails over with %s, whose new standby is not in sync yet", share.Ref(), other.Ref())
	}
	return cmp.Or(v.checkNoUniqueData(share, from), v.checkMirrorIsSpare(share, from), v.CheckVerified(share, from))
}

// isVerifiedByMove reports whether r is the old replica of a move that has started its verification.
func (v *View) isVerifiedByMove(r *cairn.Replica) bool {
	move := v.Move(r.Share)
	return move.Running() && move.From == r.ID && r.Verification.StartedAt != 0 && v.StepOf(move) == MoveRemoves
}

// endsWithoutRemoval reports whether a move does not wait for the old replica's removal, because
// that replica is lost, or has returned during its rebuild and must stay.
func (v *View) endsWithoutRemoval(m *cairn.Move, from *cairn.Replica) bool {
	return v.hasLostSource(m) || v.isNeededAgain(m) ||
		m.Lost && (v.IsLost(from) || v.hasVersion(HealingVersion) && v.MustRetain(v.Share(m.Share), from))
}

// hasLostSource reports whether the old replica of a move is unreachable, so that the move ends like
// a rebuild. It would otherwise block all repairs of the share until that replica returns.
func (v *View) hasLostSource(m *cairn.Move) bool {
	share, from := v.Share(m.Share), v.Replica(m.From)
	if !v.hasVersion(HealingVersion) || !v.isUnreachable(from) || m.Why != "" || v.isPartOfServerMove(share, m.ID) {
		return false
	}
	// A retype cannot retain the old replica, which does not suit the new type.
	return m.Type == "" || v.canDeleteLater(share, from, "") && (!v.isRetained(from.ID) || !v.MustRetain(share, from))
}

// promotionCooldown is how long a move waits before it retries its promotion. The wait applies
// after a promotion was cancelled for blocking client writes too long.
const promotionCooldown = 5 * time.Minute

// MoveCooldownEnd returns the time, in Unix nanoseconds, until which a move waits after its
// promotion failed or was cancelled. It returns 0 if there was no such promotion.
func (v *View) MoveCooldownEnd(m *cairn.Move) int64 {
	task := v.Task(m.Share)
	if task == nil || task.Kind != cairn.TaskPromote || task.Target() != m.To || task.State == cairn.TaskRunning || task.State == cairn.TaskSucceeded {
		return 0
	}
	return task.EndedAt + int64(promotionCooldown)
}

func (c *MoveShare) apply(tx *Tx) (string, error) {
	if share := tx.Share(c.Share); share != nil && c.From == share.Active {
		node, _ := c.To.Pool.Split()
		if err := cmp.Or(tx.checkServerNotMoving(share), tx.CheckServerAvailable(share, node)); err != nil {
			return "", err
		}
		if tx.takesServerAlong(share, node) {
			return "", wrapf(cairn.ErrPrecondition, "%s: leaves its node only with all shares of %s; move the share server instead", share.Ref(), tx.serverOf(share).Ref())
		}
	}
	return string(c.Task), c.start(tx)
}

// start starts the move of this share alone.
func (c *MoveShare) start(tx *Tx) error {
	if err := checkID(cairn.KindTask, c.Task); err != nil {
		return err
	}
	if err := checkID(cairn.KindReplica, c.To.ID); err != nil {
		return err
	}
	share, err := tx.shareIfStandbyCanBeAdded(c.Share, cairn.TaskMove)
	if err != nil {
		return err
	}
	from := tx.Replica(c.From)
	if from == nil || from.Share != c.Share {
		return wrapf(cairn.ErrNotFound, "%s: has no replica %q", share.Ref(), c.From)
	}
	if err := tx.checkCanMove(share, from, c); err != nil {
		return err
	}
	putRow(tx, tx.moves, &cairn.Move{
		ID: c.Task, Share: c.Share, Project: share.Project, From: from.ID, To: c.To.ID, Source: from.Pool, Target: c.To.Pool,
		State: cairn.TaskRunning, Held: c.Held, Lost: c.Lost, StartedAt: tx.meta.At,
	})
	if err := tx.addStandby(share, c.To, from); err != nil {
		return err
	}
	tx.resetVerification(from.ID, 0)
	tx.emitEvent("share.moving", share.Project, share.Ref(), share.Name, tx.poolLabel(tx.Pool(from.Pool)), tx.poolLabel(tx.Pool(c.To.Pool)))
	return nil
}

func (c *CutOver) apply(tx *Tx) (string, error) {
	share, move := tx.Share(c.Share), tx.Move(c.Share)
	switch {
	case share == nil:
		return "", notFoundError(cairn.KindShare, c.Share)
	case !move.Running() || move.ID != c.Move:
		return "", wrapf(cairn.ErrPrecondition, "%s: is not moving", share.Ref())
	case !move.Held:
		return string(c.Share), nil
	}
	if err := tx.checkServerNotMoving(share); err != nil {
		return "", err
	}
	row := *move
	row.Held = false
	putRow(tx, tx.moves, &row)
	tx.resetVerification(move.From, 0) // A move that has found a difference compares again.
	tx.emitEvent("share.cut_over", share.Project, share.Ref(), share.Name, tx.poolLabelByID(move.Target))
	return string(c.Share), nil
}

func (c *AdvanceMove) apply(tx *Tx) (string, error) {
	share, err := tx.findShareActiveOn(c.Share, c.Node)
	if err != nil {
		return "", err
	}
	if third := tx.RetiringThirdReplica(share); third != nil && c.Move == "" {
		return string(third.ID), tx.removeThirdReplica(third)
	}
	move := tx.Move(c.Share)
	if surplus := tx.SurplusStandby(share); surplus != nil && move.ID == c.Move {
		return string(move.ID), c.discard(tx, share, surplus)
	}
	if !move.Running() || move.ID != c.Move {
		return "", wrapf(cairn.ErrStale, "%s: move %s has ended", share.Ref(), c.Move)
	}
	if err := tx.CheckMoveCanAdvance(move); err != nil {
		return "", err
	}
	switch from := tx.Replica(move.From); {
	case tx.StepOf(move) == MovePromotes:
		err = c.cutOver(tx, *move)
	case tx.endsWithoutRemoval(move, from):
		err = tx.finishLostReplicaRebuild(share, move, from)
	default:
		err = c.discard(tx, share, from)
	}
	return string(move.ID), err
}

// discard removes a replica that has been replaced, or starts the verification that precedes that.
func (c *AdvanceMove) discard(tx *Tx, share *cairn.Share, r *cairn.Replica) error {
	if c.VerifiesFirst && tx.mustStartVerification(share, r) {
		tx.startVerification(r)
		return nil
	}
	if err := tx.CheckVerified(share, r); err != nil {
		return err
	}
	return tx.removeStandby(share, r)
}

// maxCutovers limits the attempts of a move to promote its new replica, because each one pauses the
// clients. The move is then held.
const maxCutovers = 3

func (c *AdvanceMove) cutOver(tx *Tx, move cairn.Move) error {
	if move.Cutovers == maxCutovers {
		move.Held, move.Cutovers = true, 0
		putRow(tx, tx.moves, &move)
		return nil
	}
	if tx.hasVersion(TaskFailuresVersion) {
		move.Cutovers++
		putRow(tx, tx.moves, &move)
	}
	_, err := (&PromoteShare{Share: c.Share, Replica: move.To, Task: c.Promotion}).apply(tx)
	return err
}

// finishLostReplicaRebuild ends a move that replaced a lost replica. That replica is deleted when
// its node and pool allow it. If it may have unique data or is needed again, it stays instead.
func (tx *Tx) finishLostReplicaRebuild(share *cairn.Share, move *cairn.Move, from *cairn.Replica) error {
	if from.Want.Presence == cairn.Present && !tx.MustRetain(share, from) && !tx.isNeededAgain(move) {
		if err := tx.removeStandby(share, from); err != nil {
			return err
		}
	}
	tx.setReplaced(from.ID, true)
	row := *move
	row.Lost = true // See SurplusStandby.
	putRow(tx, tx.moves, &row)
	tx.endMove(share, cairn.TaskSucceeded, cairn.Fault{})
	tx.emitEvent("share.moved", share.Project, share.Ref(), share.Name, tx.poolLabelByID(move.Source), tx.poolLabelByID(move.Target))
	tx.finishRetype(share, move)
	return nil
}

// cancelMove cancels a move and removes its new replica.
func (tx *Tx) cancelMove(share *cairn.Share, move *cairn.Move) error {
	return tx.undoMove(share, move, cairn.TaskCancelled, cairn.Fault{})
}

func (tx *Tx) undoMove(share *cairn.Share, move *cairn.Move, state cairn.TaskState, fault cairn.Fault) error {
	from, to := tx.Replica(move.From), tx.Replica(move.To)
	if to.Role == cairn.RoleActive || from.Want.Presence != cairn.Present {
		return wrapf(cairn.ErrPrecondition, "%s: is already served from pool %s, and only its old replica is still to be removed; to undo the move, move it back afterwards",
			share.Ref(), tx.poolLabelByID(move.Target))
	}
	if tx.isPromotionTarget(to) {
		tx.cancelPromotion(tx.Task(share.ID), state, fault)
	}
	if err := cmp.Or(tx.checkNoUniqueData(share, to), tx.checkMirrorIsSpare(share, to)); err != nil {
		return err
	}
	if err := tx.removeStandby(share, tx.Replica(move.To)); err != nil {
		return err
	}
	tx.endMove(share, state, fault)
	return nil
}

// endMove records the outcome of a move. After a successful move, the new replica counts against
// the quota.
func (tx *Tx) endMove(share *cairn.Share, state cairn.TaskState, fault cairn.Fault) {
	row := *tx.Move(share.ID)
	row.State, row.Fault, row.EndedAt = state, fault, tx.meta.At
	putRow(tx, tx.moves, &row)
	tx.resetVerification(row.From, 0)
	tx.markForRecount(share.ID)
	tx.recordEndedTask(convertMoveToTask(&row))
	if to := tx.Replica(row.To); state == cairn.TaskSucceeded && to != nil && share.DesiredReplicas == 0 {
		tx.adjustUsage(share, cairn.Limits{Bytes: reservedBytes(share, to)}, +1)
	}
}

// endMoveAfterReplicaRemoval ends the share's running move if the removed replica was its source or
// target.
func (tx *Tx) endMoveAfterReplicaRemoval(share *cairn.Share, removed *cairn.Replica) {
	switch move := tx.Move(share.ID); {
	case !move.Running():
	case removed.ID == move.From:
		tx.endMove(share, cairn.TaskSucceeded, cairn.Fault{})
		if move.Why != "" { // This move only retried a failed creation in another pool, so no data was moved.
			return
		}
		tx.emitEvent("share.moved", share.Project, share.Ref(), share.Name, tx.poolLabelByID(move.Source), tx.poolLabelByID(move.Target))
		tx.finishRetype(share, move)
	case removed.ID == move.To:
		fault := cairn.Fault{Code: cairn.FaultNodeDown, At: tx.meta.At, Message: "its new copy in pool " + tx.poolLabelByID(move.Target) + " was removed"}
		tx.endMove(share, cairn.TaskFailed, fault)
		tx.emitEvent("share.move_failed", share.Project, share.Ref(), share.Name, fault.Message)
	}
}

// isMoveSourceOrTarget reports whether the replica is the source or target of a running move.
func (tx *Tx) isMoveSourceOrTarget(r *cairn.Replica) bool {
	move := tx.Move(r.Share)
	return move.Running() && (r.ID == move.From || r.ID == move.To)
}

// countsAgainstQuota reports whether the replica counts against the quota, if its share has no
// desired number. The target of a move counts only once the move has succeeded.
func (v *View) countsAgainstQuota(r *cairn.Replica) bool {
	move := v.Move(r.Share)
	return move == nil || move.To != r.ID || move.State == cairn.TaskSucceeded
}

func (v *View) checkNotMoving(s *cairn.Share) error {
	if move := v.Move(s.ID); move.Running() {
		return cairn.CauseMoving.Wrap(wrapf(cairn.ErrBusy, "%s: is moving to pool %s; wait for the move, or cancel it", s.Ref(), v.poolLabelByID(move.Target)),
			s.Ref(), s.Project)
	}
	return nil
}

// convertMoveToTask converts a move to a task. It returns nil for nil.
func convertMoveToTask(m *cairn.Move) *cairn.Task {
	task := m.Task()
	if m != nil && m.Type != "" {
		task.Kind = cairn.TaskRetype
	}
	return task
}

func (c *MoveShare) task(tx *Tx, _ string) taskSpec {
	return taskSpec{Task: *convertMoveToTask(tx.Move(c.Share))}
}

func (c *CutOver) task(tx *Tx, _ string) taskSpec {
	return taskSpec{Task: *convertMoveToTask(tx.Move(c.Share))}
}

func targetReplica(t *cairn.Task) cairn.ReplicaID { return t.Replica }

// moveOfTask returns the running move that the task presents, or nil.
func (v *View) moveOfTask(t *cairn.Task) *cairn.Move {
	if move := v.Move(t.Share); move.Running() && move.ID == t.ID {
		return move
	}
	return nil
}

func (v *View) describeMove(t *cairn.Task) {
	move := v.moveOfTask(t)
	if move == nil {
		return
	}
	t.Step = string(v.StepOf(move))
	t.Blocked = t.Step == string(MoveHeld)
	if promotion := v.Task(t.Share); v.MoveCooldownEnd(move) != 0 && promotion.State == cairn.TaskFailed {
		t.Fault, t.Blocked = promotion.Fault, true
	}
	// After a failover to the new replica, the old one may have writes that only an operator may give up.
	share, from := v.Share(t.Share), v.Replica(move.From)
	if t.Step != string(MoveRemoves) || from.Want.Presence != cairn.Present || v.endsWithoutRemoval(move, from) {
		return
	}
	if err := v.checkNoUniqueData(share, from); err != nil && v.Node(from.Node).State == cairn.NodeDown {
		v.blockOnNode(t, from.Node, "may have writes that no other replica has; start it, or remove its replica with force")
	} else if v.HasOnlyCopyOfDivergedSnapshot(from) {
		t.Blocked, t.Fault = true, cairn.Fault{Code: cairn.FaultInUse, At: from.OutOfSyncAt, Message: cairn.FaultOf(err).Message}
	} else if v.isVerifying(share, from) {
		t.Fault = obstacleOf(from)
	} else if err := v.CheckVerified(share, from); err != nil {
		t.Blocked, t.Fault = true, cairn.Fault{Code: cairn.FaultCorrupt, At: from.Verification.StartedAt, Message: cairn.FaultOf(err).Message}
	}
}

func (v *View) waitsForMove(t *cairn.Task) string {
	switch step, other := MoveStep(t.Step), v.Task(t.Share); {
	case v.moveOfTask(t) == nil, step == MoveCopies:
	case step == MoveHeld:
		return "a request to cut over"
	case other.Running():
		return v.nameOtherTask(other)
	case step == MovePromotes && v.CheckServerAvailable(v.Share(t.Share), v.Replica(t.Replica).Node) != nil:
		return "a free address or slot for a share server on " + v.nameNodesOf(v.Replica(t.Replica))
	case step == MovePromotes && v.checkHostsCanFollow(v.Share(t.Share), v.Replica(t.Replica).Node) != nil:
		if node := v.Node(v.Replica(t.Replica).Node); v.HostWithoutPath(t.Share, node) != "" {
			return "a path from host " + v.HostWithoutPath(t.Share, node) + " to node " + node.Name
		}
		return "host " + v.PinningHosts(v.Share(t.Share))[0] + " to be detached"
	case v.AwaitedSibling(v.Move(t.Share)) != nil:
		return "the new standbys of the other shares of its share server"
	case step == MoveRemoves && v.isVerifying(v.Share(t.Share), v.Replica(v.Move(t.Share).From)):
		return v.nameVerification(v.Share(t.Share))
	case step == MoveRemoves:
		return v.nameNodesOf(v.Replica(v.Move(t.Share).From))
	}
	return v.waitsForReceiver(t)
}

func (tx *Tx) stopMove(task *cairn.Task, _ *StopTask) error {
	share := tx.Share(task.Share)
	if err := tx.cancelMove(share, tx.Move(task.Share)); err != nil {
		return err
	}
	tx.emitTaskCancelled(share, task.Kind)
	return nil
}

// abortMove leaves the move running if the share already depends on the new replica.
func (tx *Tx) abortMove(task *cairn.Task, state cairn.TaskState, fault cairn.Fault) {
	share := tx.Share(task.Share)
	err := tx.withSavepoint(func() error { return tx.undoMove(share, tx.Move(share.ID), state, fault) })
	if err == nil && state == cairn.TaskFailed {
		tx.emitEvent("share.move_failed", share.Project, share.Ref(), share.Name, fault.Message)
	}
}
