package fsm

import (
	"iter"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
)

// MoveShare begins to move one copy of a share to another pool. With Held it waits, in sync, for CutOver. With Lost the copy is a standby on a node
// that is down: what it may have that no other one has does not keep a new copy from being made, only the old one from being removed.
type MoveShare struct {
	Share cairn.ShareID
	Task  cairn.TaskID
	From  cairn.ReplicaID
	To    Placement
	Held  bool
	Lost  bool
}

// CutOver lets a move go on that was held.
type CutOver struct {
	Share cairn.ShareID
	Move  cairn.TaskID
}

// AdvanceMove takes the next step of a move, whichever that is by the rows. The node with the active replica asks for it. Promotion is the task
// that the change of roles gets.
type AdvanceMove struct {
	Node      cairn.NodeID
	Share     cairn.ShareID
	Move      cairn.TaskID
	Promotion cairn.TaskID
}

func (*MoveShare) op() Op           { return OpMoveShare }
func (c *MoveShare) target() string { return "share/" + string(c.Share) + "/move" }

func (*CutOver) op() Op           { return OpCutOver }
func (c *CutOver) target() string { return "share/" + string(c.Share) + "/move" }

func (*AdvanceMove) op() Op           { return OpAdvanceMove }
func (c *AdvanceMove) target() string { return "share/" + string(c.Share) + "/move" }

// Each step of a move follows from the rows, so whoever has the active replica goes on after any crash. There is a complete copy less at no
// time: the old one goes when the new one counts as in sync, or is active and served.
//
//	the new copy is not in sync                 its node pulls, as for any standby
//	it is, and the move is held                 an operator cuts over, or cancels
//	it is, and the old copy is active           a planned promotion, which may be called off and begun again
//	it is, and the old copy is not active       the old copy is removed
//	the old copy's row is gone                  the move has succeeded
//	the new copy's row is gone                  the move has failed

// MoveStep is what a running move does, or waits for.
type MoveStep string

// The steps of a move, in their order.
const (
	MoveCopies   MoveStep = "copying"
	MoveHeld     MoveStep = "in sync"
	MovePromotes MoveStep = "cutting over"
	MoveRemoves  MoveStep = "removing the old copy"
)

// Move returns the newest move of the share.
func (v *View) Move(id cairn.ShareID) *cairn.Move { return v.moves.get(string(id)) }

// Moves yields the moves of a project, or of all if it is "", by project and share.
func (v *View) Moves(project cairn.ProjectID) iter.Seq[*cairn.Move] {
	return v.moves.by(movesByProject, projectPrefix(project))
}

// StepOf returns what a running move does next.
func (v *View) StepOf(m *cairn.Move) MoveStep {
	from, to := v.Replica(m.From), v.Replica(m.To)
	switch {
	case from.Want.Presence != cairn.Present:
		return MoveRemoves
	case to.Role == cairn.RoleStandby && to.State != cairn.ReplicaInSync:
		return MoveCopies
	case to.Role == cairn.RoleActive && !(to.Settled() && to.Have.Presence == cairn.Present && to.Want.Revert == "" && v.Node(to.Node).State == cairn.NodeUp):
		return MovePromotes
	case m.Held && to.Role == cairn.RoleStandby:
		return MoveHeld
	case from.Role == cairn.RoleActive:
		return MovePromotes
	}
	return MoveRemoves
}

// MoveWaits says why a running move cannot take its next step now; nil if AdvanceMove does it.
func (v *View) MoveWaits(m *cairn.Move) error {
	share, from, step := v.Share(m.Share), v.Replica(m.From), v.StepOf(m)
	if step == MoveCopies || step == MoveHeld || from.Want.Presence != cairn.Present {
		return cause(cairn.ErrStale, "%s: is %s", share.Ref(), step)
	}
	if _, err := v.admit(m.Share, cairn.TaskPromote); err != nil {
		return err
	}
	clone := v.cloningFrom(from)
	switch {
	case step == MovePromotes && from.Role != cairn.RoleActive:
		return cause(cairn.ErrStale, "%s: replica %s is not served yet", share.Ref(), m.To)
	case step == MovePromotes && clone != nil && clone.CopyOf != "":
		return v.copying(share, clone)
	case step == MovePromotes:
		return v.checkPromotion(share, v.Replica(m.To))
	case clone != nil:
		return cause(cairn.ErrInUse, "%s: %s is being created from a snapshot on it", from.Ref(), clone.Ref())
	}
	if v.givenUp(m, from) {
		return nil
	}
	return v.holdsNothingAlone(share, from)
}

// givenUp reports whether nobody waits for the old copy to be removed: its node is down, and perhaps for ever.
func (v *View) givenUp(m *cairn.Move, from *cairn.Replica) bool {
	return m.Lost && v.Node(from.Node).State == cairn.NodeDown
}

// promotionRest is how long clients are left alone after a change of roles was called off, because it had kept them from writing for too long.
const promotionRest = 5 * time.Minute

// MoveRests returns until when a move waits after its promotion was called off, as Unix nanoseconds; 0 if none was.
func (v *View) MoveRests(m *cairn.Move) int64 {
	task := v.Task(m.Share)
	if task == nil || task.Kind != cairn.TaskPromote || task.Target() != m.To || task.State == cairn.TaskRunning || task.State == cairn.TaskSucceeded {
		return 0
	}
	return task.EndedAt + int64(promotionRest)
}

func (c *MoveShare) apply(tx *Tx) (string, error) {
	if err := checkID(cairn.KindTask, c.Task); err != nil {
		return "", err
	}
	if err := checkID(cairn.KindReplica, c.To.ID); err != nil {
		return "", err
	}
	share, err := tx.admit(c.Share, cairn.TaskMove)
	if err != nil {
		return "", err
	}
	from := tx.Replica(c.From)
	if from == nil || from.Share != c.Share {
		return "", cause(cairn.ErrNotFound, "%s: has no replica %q", share.Ref(), c.From)
	}
	if err := tx.movable(share, from, c); err != nil {
		return "", err
	}
	put(tx, tx.moves, &cairn.Move{
		ID: c.Task, Share: c.Share, Project: share.Project, From: from.ID, To: c.To.ID, Source: from.Pool, Target: c.To.Pool,
		State: cairn.TaskRunning, Held: c.Held, Lost: c.Lost, StartedAt: tx.meta.At,
	})
	if err := tx.addStandby(share, c.To, from); err != nil {
		return "", err
	}
	tx.event("share.moving", share.Project, share.Ref(), share.Name, tx.poolLabel(tx.Pool(from.Pool)), tx.poolLabel(tx.Pool(c.To.Pool)))
	return string(c.Task), nil
}

// movable refuses a move that could not come to its end.
func (tx *Tx) movable(share *cairn.Share, from *cairn.Replica, c *MoveShare) error {
	to := c.To.Pool
	last, pool := tx.Move(share.ID), tx.Pool(to)
	switch {
	case last != nil && last.State != cairn.TaskSucceeded && tx.Replica(last.To) != nil:
		return cause(cairn.ErrBusy, "%s: what its last move left in pool %s is still being removed; try again in a moment", share.Ref(), tx.labelOf(last.Target))
	case from.Want.Presence != cairn.Present:
		return cause(cairn.ErrPrecondition, "%s: is being removed", from.Ref())
	case pool == nil:
		return missing(cairn.KindPool, to)
	case from.Pool == to:
		return cause(cairn.ErrInvalid, "%s: is already in pool %s", share.Ref(), tx.poolLabel(pool))
	}
	if home := tx.Pool(from.Pool); home.Driver != pool.Driver {
		if err := tx.exchangeable(share, home, pool); err != nil {
			return err
		}
	}
	if c.Lost {
		return tx.lost(share, from)
	}
	return tx.holdsNothingAlone(share, from)
}

// exchangeable refuses what cannot go from one driver to another. Several copies follow each other by what their own driver has, and know each other's
// snapshots by marks that the other driver does not keep.
func (tx *Tx) exchangeable(share *cairn.Share, home, pool *cairn.Pool) error {
	if !Exchanges(home, pool) {
		return cause(cairn.ErrNotSupported, "%s: pool %s with driver %s cannot receive from pool %s with driver %s; move it to another pool with driver %[5]s, or create a new one there and copy the data",
			share.Ref(), tx.poolLabel(pool), pool.Driver, tx.poolLabel(home), home.Driver)
	}
	for r := range tx.ReplicasOf(share.ID) {
		if r.ID != share.Active {
			return cairn.CauseSeveralReplicas.Wrap(cause(cairn.ErrPrecondition, "%s: has several replicas, and pool %s has another driver; remove the others first, and add them again after the move",
				share.Ref(), tx.poolLabel(pool)), share.Ref())
		}
	}
	return nil
}

// Exchanges reports whether replicas can go between pools of different drivers.
func Exchanges(a, b *cairn.Pool) bool {
	return slices.Contains(a.Capabilities, cairn.CapExchange) && slices.Contains(b.Capabilities, cairn.CapExchange)
}

// Exchange reports whether two replicas are in pools of different drivers.
func (v *View) Exchange(a, b *cairn.Replica) bool {
	from, to := v.Pool(a.Pool), v.Pool(b.Pool)
	return from != nil && to != nil && from.Driver != to.Driver
}

// lost refuses to make a copy anew that is served, or may come back soon.
func (tx *Tx) lost(share *cairn.Share, r *cairn.Replica) error {
	if node := tx.Node(r.Node); share.Active == r.ID || node.State != cairn.NodeDown {
		return cause(cairn.ErrStale, "%s: is active, or its node %s is up", r.Ref(), node.Name)
	}
	return nil
}

func (c *CutOver) apply(tx *Tx) (string, error) {
	share, move := tx.Share(c.Share), tx.Move(c.Share)
	switch {
	case share == nil:
		return "", missing(cairn.KindShare, c.Share)
	case !move.Running() || move.ID != c.Move:
		return "", cause(cairn.ErrPrecondition, "%s: is not moving", share.Ref())
	case !move.Held:
		return string(c.Share), nil
	}
	row := *move
	row.Held = false
	put(tx, tx.moves, &row)
	tx.event("share.cut_over", share.Project, share.Ref(), share.Name, tx.labelOf(move.Target))
	return string(c.Share), nil
}

func (c *AdvanceMove) apply(tx *Tx) (string, error) {
	share, err := tx.home(c.Share, c.Node)
	if err != nil {
		return "", err
	}
	move := tx.Move(c.Share)
	if !move.Running() || move.ID != c.Move {
		return "", cause(cairn.ErrStale, "%s: move %s has ended", share.Ref(), c.Move)
	}
	if err := tx.MoveWaits(move); err != nil {
		return "", err
	}
	switch from := tx.Replica(move.From); {
	case tx.StepOf(move) == MovePromotes:
		_, err = (&PromoteShare{Share: c.Share, Replica: move.To, Task: c.Promotion}).apply(tx)
	case tx.givenUp(move, from):
		err = tx.replaced(share, move, from)
	default:
		err = tx.remove(share, from)
	}
	return string(move.ID), err
}

// replaced ends the move of a copy that was lost with its node. If the node comes back, the copy is removed then, unless it has what no other one has: then
// it stays, as one more.
func (tx *Tx) replaced(share *cairn.Share, move *cairn.Move, from *cairn.Replica) error {
	if tx.holdsNothingAlone(share, from) == nil {
		if err := tx.remove(share, from); err != nil {
			return err
		}
	}
	tx.endMove(share, cairn.TaskSucceeded, cairn.Fault{})
	tx.event("share.moved", share.Project, share.Ref(), share.Name, tx.labelOf(move.Source), tx.labelOf(move.Target))
	return nil
}

// stopMove calls a move off, and removes what it has copied.
func (tx *Tx) stopMove(share *cairn.Share, move *cairn.Move) error {
	from, to := tx.Replica(move.From), tx.Replica(move.To)
	if to.Role == cairn.RoleActive || from.Want.Presence != cairn.Present {
		return cause(cairn.ErrPrecondition, "%s: is already served from pool %s, and only its old replica is still to be removed; to undo the move, move it back afterwards",
			share.Ref(), tx.labelOf(move.Target))
	}
	if tx.promotes(to) {
		tx.callOff(tx.Task(share.ID), cairn.TaskCancelled, cairn.Fault{})
	}
	if err := tx.holdsNothingAlone(share, to); err != nil {
		return err
	}
	if err := tx.remove(share, tx.Replica(move.To)); err != nil {
		return err
	}
	tx.endMove(share, cairn.TaskCancelled, cairn.Fault{})
	return nil
}

// endMove records how a move has ended. A new copy that stays counts for the quota from now on.
func (tx *Tx) endMove(share *cairn.Share, state cairn.TaskState, fault cairn.Fault) {
	row := *tx.Move(share.ID)
	row.State, row.Fault, row.EndedAt = state, fault, tx.meta.At
	put(tx, tx.moves, &row)
	tx.retain(moveTask(&row))
	if to := tx.Replica(row.To); state == cairn.TaskSucceeded && to != nil {
		tx.use(share, cairn.Limits{Bytes: reserved(share, to)}, +1)
	}
}

// leaves ends the move of a share whose old or new copy has just gone.
func (tx *Tx) leaves(share *cairn.Share, gone *cairn.Replica) {
	switch move := tx.Move(share.ID); {
	case !move.Running():
	case gone.ID == move.From:
		tx.endMove(share, cairn.TaskSucceeded, cairn.Fault{})
		if move.Why != "" { // there was nothing to move
			return
		}
		tx.event("share.moved", share.Project, share.Ref(), share.Name, tx.labelOf(move.Source), tx.labelOf(move.Target))
		tx.retyped(share, move)
	case gone.ID == move.To:
		fault := cairn.Fault{Code: cairn.FaultNodeDown, At: tx.meta.At, Message: "its new copy in pool " + tx.labelOf(move.Target) + " was removed"}
		tx.endMove(share, cairn.TaskFailed, fault)
		tx.event("share.move_failed", share.Project, share.Ref(), share.Name, fault.Message)
	}
}

// moving reports whether the replica is the old or the new copy of a move.
func (tx *Tx) moving(r *cairn.Replica) bool {
	move := tx.Move(r.Share)
	return move.Running() && (r.ID == move.From || r.ID == move.To)
}

// charged reports whether the quota counts the replica: of the two copies of a move it counts one.
func (v *View) charged(r *cairn.Replica) bool {
	move := v.Move(r.Share)
	return move == nil || move.To != r.ID || move.State == cairn.TaskSucceeded
}
