package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

func moveServerOperation() *Operation {
	return &Operation{
		Kind:           cairn.TaskMoveServer,
		Runner:         RunByServer,
		Steps:          []string{string(MoveCopies), string(MoveHeld), string(MovePromotes)},
		Activity:       "moving",
		IsForOperators: true,
		requests:       []Command{&MoveShareServer{}, &CutOverShareServer{}},
		succeeds:       "its shares are active on the target",
		noReturn:       "its shares change roles",
		effect:         ignoresLocks, // The moves and promotions of its shares check their locks.
		lock:           noLock(),
		hasNoShare:     true,
		progress:       (*View).serverMoveProgress,
		describe:       func(_ *View, t *cairn.Task) { t.Blocked = t.Step == string(MoveHeld) },
		waitsFor:       (*View).waitsForServerMove,
		permanent:      permanentFaults{text: "fails with a share's move or promotion"},
		abort:          (*Tx).endTask, // abandonServerMove has already undone it.
		cancel:         cancellation{"yes, by an operator", (*Tx).stopServerMove},
		failover:       failoverReaction{text: "continues, or fails during the cutover"},
	}
}

// A share server moves by promoting all of its shares atomically. Each share without a replica on
// the target first gets one from an ordinary move, which is held. After the promotion, those moves
// remove their old replicas by themselves.

// MoveShareServer starts to move a server with its shares and addresses to another node. Copies has
// one entry for each share that has no replica there. With Held, the move waits for a cutover.
type MoveShareServer struct {
	ID     cairn.ShareServerID
	Move   cairn.TaskID
	Target cairn.NodeID
	Held   bool
	Copies []MemberCopy
}

// MemberCopy places the new replica of one share of a moving server.
type MemberCopy struct {
	Share cairn.ShareID
	To    Placement
}

// CutOverShareServer resumes a held move.
type CutOverShareServer struct{ ID cairn.ShareServerID }

// CancelShareServerMove cancels a move before its shares have changed roles.
type CancelShareServerMove struct{ ID cairn.ShareServerID }

// AdvanceShareServerMove performs the next step of a move, which the rows determine.
type AdvanceShareServerMove struct {
	Node cairn.NodeID
	ID   cairn.ShareServerID
	Move cairn.TaskID
}

func (*MoveShareServer) opCode() Op                  { return OpMoveShareServer }
func (c *MoveShareServer) idempotencyTarget() string { return "shareserver/" + string(c.ID) }

func (*CutOverShareServer) opCode() Op                  { return OpCutOverShareServer }
func (c *CutOverShareServer) idempotencyTarget() string { return "shareserver/" + string(c.ID) }

func (*CancelShareServerMove) opCode() Op                  { return OpCancelShareServerMove }
func (c *CancelShareServerMove) idempotencyTarget() string { return "shareserver/" + string(c.ID) }

func (*AdvanceShareServerMove) opCode() Op                  { return OpAdvanceShareServerMove }
func (c *AdvanceShareServerMove) idempotencyTarget() string { return "shareserver/" + string(c.ID) }

// ReplicaOn returns the share's replica on the node, unless it is being removed. It prefers the
// active replica, and returns nil if there is none.
func (v *View) ReplicaOn(s *cairn.Share, node cairn.NodeID) (found *cairn.Replica) {
	for r := range v.ReplicasOf(s.ID) {
		if r.Node == node && r.Want.Presence == cairn.Present && (found == nil || r.ID == s.Active) {
			found = r
		}
	}
	return found
}

// HasSiblings reports whether the share's server has other shares that are not deleted.
func (v *View) HasSiblings(s *cairn.Share) bool {
	if server := v.serverOf(s); server != nil {
		for other := range v.LiveSharesOfServer(server) {
			if other.ID != s.ID {
				return true
			}
		}
	}
	return false
}

// takesServerAlong reports whether the share can become active on the node only together with its
// server's other shares.
func (v *View) takesServerAlong(s *cairn.Share, node cairn.NodeID) bool {
	server := v.serverOf(s)
	return server != nil && server.Failover == cairn.FailoverAuto && server.Node != node && v.HasSiblings(s)
}

// checkServerNotMoving rejects a change to one share that would interfere with its server's move.
func (v *View) checkServerNotMoving(s *cairn.Share) error {
	if server := v.serverOf(s); server != nil && server.Move.Running() {
		return wrapf(cairn.ErrBusy, "%s: is moving with %s; wait for that move, or cancel it", s.Ref(), server.Ref())
	}
	return nil
}

// isServerMovingTo reports whether the share's server is moving to the node.
func (v *View) isServerMovingTo(s *cairn.Share, node cairn.NodeID) bool {
	server := v.serverOf(s)
	return server != nil && server.Move.Running() && server.Move.Target == node
}

// isPartOfServerMove reports whether the running move of the share's server started the task.
func (v *View) isPartOfServerMove(s *cairn.Share, task cairn.TaskID) bool {
	server := v.serverOf(s)
	return server != nil && server.Move.Running() && (task == memberMoveID(server.Move.ID, s.ID) || task == memberPromotionID(server.Move.ID, s.ID))
}

// promoteSiblings completes the promotion of a share that cannot leave its server. Any other share
// needs a server on its new node.
func (tx *Tx) promoteSiblings(id cairn.ShareID) error {
	share, task := tx.Share(id), tx.Task(id)
	if err := tx.checkServerNotMoving(share); err != nil {
		return err
	}
	node := tx.Replica(task.Replica).Node
	if task.Server != "" || !tx.takesServerAlong(share, node) {
		return tx.CheckServerAvailable(share, node)
	}
	server := tx.ShareServer(share.Server)
	if err := tx.promoteServer(server, node, task.ID); err != nil {
		return fmt.Errorf("%s: is promoted only with all shares of %s: %w", share.Ref(), server.Ref(), err)
	}
	return nil
}

// promoteServer promotes the replicas that the server's shares have on the node, atomically. The
// IDs of the promotions derive from parent.
func (tx *Tx) promoteServer(server *cairn.ShareServer, node cairn.NodeID, parent cairn.TaskID) error {
	for _, share := range slices.Collect(tx.LiveSharesOfServer(server)) {
		switch to := tx.ReplicaOn(share, node); {
		case to == nil:
			return wrapf(cairn.ErrPrecondition, "%s: has no replica on node %s; move the share server instead", share.Ref(), tx.Node(node).Name)
		case to.ID == share.Active:
			continue
		case !tx.isPromotionTarget(to):
			if err := (&PromoteShare{Share: share.ID, Replica: to.ID, Task: memberPromotionID(parent, share.ID)}).start(tx); err != nil {
				return err
			}
		}
		row := *tx.Task(share.ID)
		row.Server = server.ID
		putRow(tx, tx.tasks, &row)
	}
	return nil
}

// CheckServerCanMoveTo returns an error unless the server can keep its addresses on the node.
func (v *View) CheckServerCanMoveTo(server *cairn.ShareServer, node *cairn.Node) error {
	switch {
	case server.Want != cairn.Present:
		return wrapf(cairn.ErrPrecondition, "%s: is being deleted", server.Ref())
	case server.Move.Running():
		return wrapf(cairn.ErrBusy, "%s: is moving; wait for that move, or cancel it", server.Ref())
	case node.ID == server.Node:
		return wrapf(cairn.ErrInvalid, "%s: is already on node %s", server.Ref(), node.Name)
	case !v.SubnetOf(server).IsReachableFrom(node):
		return wrapf(cairn.ErrNotSupported, "node %s: does not reach the subnet of %s", node.Name, server.Ref())
	case node.State != cairn.NodeUp || node.Draining:
		return wrapf(cairn.ErrPrecondition, "node %s: is down or draining", node.Name)
	}
	return nil
}

func (c *MoveShareServer) apply(tx *Tx) (string, error) {
	old, err := tx.findServer(c.ID)
	if err = cmp.Or(err, checkID(cairn.KindTask, c.Move)); err != nil {
		return "", err
	}
	target := tx.Node(c.Target)
	if target == nil {
		return "", notFoundError(cairn.KindNode, c.Target)
	}
	if err := tx.CheckServerCanMoveTo(old, target); err != nil {
		return "", err
	}
	for _, share := range slices.Collect(tx.LiveSharesOfServer(old)) {
		if err := c.prepareShare(tx, share); err != nil {
			return "", err
		}
	}
	row := *old
	row.Move = cairn.ServerMove{ID: c.Move, Source: old.Node, Target: c.Target, State: cairn.TaskRunning, Held: c.Held, StartedAt: tx.meta.At}
	putRow(tx, tx.servers, &row)
	tx.startServerTask(&row, cairn.TaskMoveServer, c.Move)
	tx.emitEvent("shareserver.moving", row.Project, row.Ref(), row.Name, target.Name)
	return string(c.ID), nil
}

// prepareShare starts to copy a share to the target, unless it has a replica there.
func (c *MoveShareServer) prepareShare(tx *Tx, share *cairn.Share) error {
	if _, err := tx.shareIfTaskCanStart(share.ID, cairn.TaskMove); err != nil {
		return err
	}
	if node := tx.Node(tx.Replica(share.Active).Node); node.State != cairn.NodeUp {
		return wrapf(cairn.ErrPrecondition, "%s: node %s with the active replica is down", share.Ref(), node.Name)
	}
	if to := tx.ReplicaOn(share, c.Target); to != nil {
		return tx.checkPromotionCanSucceed(share, to)
	}
	at := slices.IndexFunc(c.Copies, func(m MemberCopy) bool { node, _ := m.To.Pool.Split(); return m.Share == share.ID && node == c.Target })
	if at < 0 {
		return wrapf(cairn.ErrStale, "%s: has no place on the target, because the server's shares have changed; try again", share.Ref())
	}
	return (&MoveShare{Share: share.ID, Task: memberMoveID(c.Move, share.ID), From: share.Active, To: c.Copies[at].To, Held: true}).start(tx)
}

func memberMoveID(move cairn.TaskID, share cairn.ShareID) cairn.TaskID {
	return SubtaskID(move, "move"+string(share))
}

func memberPromotionID(parent cairn.TaskID, share cairn.ShareID) cairn.TaskID {
	return SubtaskID(parent, "promote"+string(share))
}

// ServerMoveStep returns the current step of a server's running move. The error, if any, explains
// why AdvanceShareServerMove cannot do anything now.
func (v *View) ServerMoveStep(server *cairn.ShareServer) (MoveStep, error) {
	move := server.Move
	if !v.serverMoveFault(server).Healthy() {
		return MovePromotes, nil
	}
	var blocked error
	for share := range v.LiveSharesOfServer(server) {
		switch to := v.ReplicaOn(share, move.Target); {
		case v.RunningPromotion(share.ID) != nil:
			return MovePromotes, v.busyError(share, v.Task(share.ID))
		case to == nil || to.ID == share.Active:
		case to.State != cairn.ReplicaInSync:
			return MoveCopies, wrapf(cairn.ErrBusy, "%s: is not in sync on the target yet", share.Ref())
		default:
			blocked = cmp.Or(blocked, v.CheckLocks(share.ID, cairn.TaskPromote))
			if clone := v.cloneInProgressFrom(v.Replica(share.Active)); clone != nil && clone.CopyOf != "" {
				blocked = v.copyInProgressError(share, clone)
			}
		}
	}
	if move.Held && !move.Promoted {
		return MoveHeld, wrapf(cairn.ErrBusy, "%s: waits for its cutover", server.Ref())
	}
	return MovePromotes, blocked
}

// serverMoveFault returns why a running move can no longer succeed, or the zero fault. It waits for
// running promotions, which may still roll back.
func (v *View) serverMoveFault(server *cairn.ShareServer) (fault cairn.Fault) {
	move := server.Move
	if v.Node(move.Target) == nil {
		return cairn.Fault{Code: cairn.FaultNodeDown, Message: "the node was removed"}
	}
	for share := range v.LiveSharesOfServer(server) {
		switch to, task := v.ReplicaOn(share, move.Target), v.Task(share.ID); {
		case v.RunningPromotion(share.ID) != nil:
			return cairn.Fault{}
		case to == nil:
			fault = cairn.Fault{Code: cairn.FaultMissing, Message: share.Ref().String() + " has no replica there any more"}
		case move.Promoted && to.ID != share.Active:
			fault = cairn.Fault{Code: cairn.FaultUnknown, Message: share.Ref().String() + " was not promoted"}
			if task != nil && task.Kind == cairn.TaskPromote && !task.Fault.Healthy() {
				fault.Code, fault.Message = task.Fault.Code, fault.Message+": "+task.Fault.Message
			}
		}
	}
	return fault
}

func (v *View) findMovingServer(id cairn.ShareServerID) (*cairn.ShareServer, error) {
	server, err := v.findServer(id)
	if err == nil && !server.Move.Running() {
		return nil, wrapf(cairn.ErrPrecondition, "%s: is not moving", server.Ref())
	}
	return server, err
}

func (c *AdvanceShareServerMove) apply(tx *Tx) (string, error) {
	old, err := tx.findServer(c.ID)
	if err != nil {
		return "", err
	}
	if !old.Move.Running() || old.Move.ID != c.Move || old.Node != c.Node {
		return "", wrapf(cairn.ErrStale, "%s: move %s has ended, or the server has another node", old.Ref(), c.Move)
	}
	if _, err := tx.ServerMoveStep(old); err != nil {
		return "", err
	}
	row, fault := *old, tx.serverMoveFault(old)
	switch {
	case !fault.Healthy():
		tx.abandonServerMove(&row, cairn.TaskFailed, fault)
	case row.Move.Promoted:
		if row.Node != row.Move.Target { // The server has no share to follow.
			tx.setServerNode(&row, row.Move.Target)
		}
		row.Move.State, row.Move.EndedAt = cairn.TaskSucceeded, tx.meta.At
	default:
		row.Move.Promoted = true
		if err := tx.withSavepoint(func() error { return tx.promoteServer(old, row.Move.Target, row.Move.ID) }); err != nil {
			tx.abandonServerMove(&row, cairn.TaskFailed, cairn.FaultOf(err))
		}
	}
	putRow(tx, tx.servers, &row)
	return string(c.ID), nil
}

// abandonServerMove ends a move, and removes the replicas that it has created and not promoted.
func (tx *Tx) abandonServerMove(row *cairn.ShareServer, state cairn.TaskState, fault cairn.Fault) {
	for _, share := range slices.Collect(tx.SharesOfServer(row)) {
		if move := tx.Move(share.ID); move.Running() && move.ID == memberMoveID(row.Move.ID, share.ID) {
			// A move that cannot be cancelled has the active replica or unique data, and stays.
			_ = tx.withSavepoint(func() error { return tx.cancelMove(share, move) })
		}
	}
	row.Move.State, row.Move.Fault, row.Move.EndedAt = state, tx.mergeFault(cairn.Fault{}, fault), tx.meta.At
	target := string(row.Move.Target)
	if node := tx.Node(row.Move.Target); node != nil {
		target = node.Name
	}
	tx.emitEvent("shareserver.move_failed", row.Project, row.Ref(), row.Name, target, cmp.Or(row.Move.Fault.Message, "the move was cancelled"))
}

func (c *CutOverShareServer) apply(tx *Tx) (string, error) {
	old, err := tx.findMovingServer(c.ID)
	if err != nil {
		return "", err
	}
	row := *old
	row.Move.Held = false
	putRow(tx, tx.servers, &row)
	return string(c.ID), nil
}

func (c *CancelShareServerMove) apply(tx *Tx) (string, error) {
	old, err := tx.findMovingServer(c.ID)
	if err != nil {
		return "", err
	}
	for _, share := range slices.Collect(tx.LiveSharesOfServer(old)) {
		switch to := tx.ReplicaOn(share, old.Move.Target); {
		case to == nil || !old.Move.Promoted:
		case to.ID == share.Active:
			return "", wrapf(cairn.ErrPrecondition, "%s: its shares are already active on the target; to undo the move, move it back afterwards", old.Ref())
		case tx.isPromotionTarget(to):
			tx.cancelPromotion(tx.Task(share.ID), cairn.TaskCancelled, cairn.Fault{})
		}
	}
	row := *old
	tx.abandonServerMove(&row, cairn.TaskCancelled, cairn.Fault{})
	putRow(tx, tx.servers, &row)
	return string(c.ID), nil
}

func (tx *Tx) stopServerMove(task *cairn.Task, _ *StopTask) error {
	_, err := (&CancelShareServerMove{cairn.ShareServerID(task.Subject)}).apply(tx)
	return err
}

func (v *View) serverMoveProgress(t *cairn.Task, _ *cairn.Share) derivedTaskState {
	server := v.serverOfTask(t)
	switch {
	case server == nil:
		return serverDeletedState()
	case !server.Move.Running():
		return derivedTaskState{state: server.Move.State, fault: server.Move.Fault}
	}
	step, _ := v.ServerMoveStep(server) // waitsForServerMove names the obstacle.
	return runningTaskState(step, server.Fault)
}

func (v *View) waitsForServerMove(t *cairn.Task) string {
	if t.Blocked {
		return "a request to cut over"
	}
	server := v.serverOfTask(t)
	for share := range v.LiveSharesOfServer(server) {
		switch to, other := v.ReplicaOn(share, server.Move.Target), v.Task(share.ID); {
		case other.Running():
			return v.nameOtherTask(other)
		case to != nil && to.ID != share.Active && to.State != cairn.ReplicaInSync:
			return v.nameNodesOf(v.Replica(share.Active), to)
		}
	}
	return v.waitsForServer(t)
}
