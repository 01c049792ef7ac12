package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// drainBlockers returns one reason for each share that the node serves and that cannot leave the
// node without an operator's help.
func (s *Server) drainBlockers(ctx context.Context, v *fsm.View, node cairn.NodeID) (reasons []string) {
	served := slices.DeleteFunc(sharesOnNode(v, node), func(share *cairn.Share) bool {
		return share.Status != cairn.StatusAvailable || v.Replica(share.Active).Node != node
	})
	var rows []*cairn.Replica
	for _, share := range served {
		rows = slices.AppendSeq(rows, v.ReplicasOf(share.ID))
	}
	states := s.fetchSyncStates(ctx, v, rows)
	for _, share := range served {
		if err := s.checkDrainable(v, share, states); err != nil {
			reasons = append(reasons, err.Error())
		}
	}
	return reasons
}

// checkDrainable returns an error if a node drain can neither promote one of the share's standbys
// nor move the share. A standby that is still catching up is not an error, because the drain waits
// for it.
func (s *Server) checkDrainable(v *fsm.View, share *cairn.Share, states map[cairn.ReplicaID]*SyncState) error {
	active := v.Replica(share.Active)
	if code := share.Fault.Code; code == cairn.FaultNodeDown || code == cairn.FaultPool || code == cairn.FaultMissing {
		return fmt.Errorf("%s: cannot move: %s", share.Ref(), share.Fault.Message)
	}
	if server := v.ShareServer(share.Server); v.HasSiblings(share) && !v.IsStranded(share) {
		c, err := (&placement.Planner{Free: s.cfg.PoolFree}).MoveServer(v, server, "", "")
		if err == nil {
			err = s.tryDrainStep(share, c)
		}
		if err != nil && !server.Move.Running() {
			return fmt.Errorf("%s: cannot move with %s: %w", share.Ref(), server.Ref(), err)
		}
		return nil
	}
	if err := v.CheckCanLeaveNode(share); err != nil {
		return err
	}
	var blocked []string
	for r := range v.ReplicasOf(share.ID) {
		// The check of the move below explains a replica that the last move has left.
		if last := v.Move(share.ID); r.ID == active.ID || last != nil && last.State != cairn.TaskSucceeded && last.To == r.ID && r.Want.Presence != cairn.Present {
			continue
		}
		node, why, to := v.Node(r.Node), promotionBlocker(v, r, states[r.ID]), queriedCandidate(v, r, states[r.ID])
		switch {
		case node.State != cairn.NodeUp:
			blocked = append(blocked, "node "+node.Name+" is down")
		case node.Draining:
			blocked = append(blocked, "node "+node.Name+" is draining")
		case !r.Corrupt.Healthy() || !policy.CanDrainTo(v, to):
			blocked = append(blocked, "the replica on node "+node.Name+" "+cmp.Or(why, "would serve it worse"))
		case !r.Have.Fault.Healthy():
			blocked = append(blocked, "the replica on node "+node.Name+": "+r.Have.Fault.Message)
		case r.State != cairn.ReplicaInSync:
			return nil
		default:
			err := s.tryDrainStep(share, policy.Choice{To: &to}.Promotion(cairn.TaskID(newID())))
			if err == nil {
				return nil
			}
			blocked = append(blocked, cairn.FaultOf(err).Message)
		}
	}
	if len(blocked) > 0 {
		return fmt.Errorf("%s: cannot move: no replica can take over: %s", share.Ref(), strings.Join(slices.Compact(blocked), ", "))
	}
	pool, _, err := s.chooseMoveTarget(v, share, active, placement.MoveRequest(v, share, active), "")
	if err != nil {
		return err
	}
	return s.tryDrainStep(share, &fsm.MoveShare{Share: share.ID, Task: cairn.TaskID(newID()), From: active.ID, To: fsm.Placement{ID: cairn.ReplicaID(newID()), Pool: pool}})
}

// tryDrainStep returns why the state machine would reject a drain's command. A busy share is not an
// error, because the drain waits for it.
func (s *Server) tryDrainStep(share *cairn.Share, c fsm.Command) error {
	draft := s.cfg.State.Machine().Draft()
	if now := draft.Share(share.ID); now == nil || now.Active != share.Active {
		return nil // The drain has already moved it.
	}
	if err := draft.Try(fsm.Meta{At: s.nowNanos()}, c).Err; !errors.Is(err, cairn.ErrBusy) {
		return err
	}
	return nil
}
