package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// MoveShare starts moving one of a share's replicas to another pool.
func (s *shareService) MoveShare(ctx context.Context, req *pb.MoveShareRequest) (*pb.MoveShareResponse, error) {
	replica, task, why := cairn.ReplicaID(newID()), cairn.TaskID(newID()), ""
	var notes []string
	out, found, err := s.commitShareCommand(ctx, req.GetMutation(), req.GetShare(), req.GetProject(),
		func(v *fsm.View, share *cairn.Share) (fsm.Command, error) {
			from, err := findMoveSource(v, share, req.GetReplica())
			if err != nil {
				return nil, err
			}
			c := &fsm.MoveShare{Share: share.ID, Task: task, From: from.ID, To: fsm.Placement{ID: replica}, Held: req.GetHold()}
			want := placement.OpenMoveRequest(v, share, from, s.placementCandidates(v))
			c.To.Pool, why, err = s.chooseMoveTarget(v, share, from, want, req.GetPool())
			if err == nil && from.ID == share.Active {
				notes = remountNotes(v, share, v.Pool(c.To.Pool))
			}
			return c, err
		},
		func(share cairn.ShareID) fsm.Command { return &fsm.MoveShare{Share: share} })
	if err != nil {
		return nil, err
	}
	c := out.cmd.(*fsm.MoveShare)
	response := &pb.MoveShareResponse{Pool: poolName(out.view, c.To.Pool), Why: why, Notes: notes, Event: out.view.LastEvent(), Task: out.taskPB()}
	if out.isDryRun && found != nil {
		response.Share = sharePB(out.view, found, out.view.Task(found.ID))
		return response, nil
	}
	if move := out.view.Move(c.Share); move != nil {
		response.Pool = poolName(out.view, move.Target)
	}
	response.Share, err = lookUpSharePB(out.view, string(c.Share))
	return response, err
}

// findMoveSource returns the replica that the request names, or the active replica by default.
func findMoveSource(v *fsm.View, share *cairn.Share, text string) (*cairn.Replica, error) {
	if text == "" {
		return v.Replica(share.Active), nil
	}
	return findShareReplica(v, share, text)
}

// chooseMoveTarget returns the target pool of a replica move. If the request names no pool, it
// chooses one and explains the choice. It accepts a requested pool even if that is
// the source pool or has an incompatible driver. The state machine rejects those cases with more
// helpful errors.
func (s *Server) chooseMoveTarget(v *fsm.View, share *cairn.Share, from *cairn.Replica, want placement.Request, text string) (pool cairn.PoolID, why string, err error) {
	// Placement would only list the pools that cannot receive such a share.
	if err := v.CheckCanQuiesce(share); err != nil && v.CommandVersion() >= fsm.VolumeSharesVersion {
		return "", "", err
	}
	candidates := s.placementCandidates(v)
	if text != "" {
		named, err := findTargetPool(v, text)
		if err != nil {
			return "", "", err
		}
		isCompatible := want.Driver == "" || named.Driver == want.Driver || fsm.CanMoveAcrossDrivers(v.Pool(from.Pool), named)
		if named.ID == from.Pool || v.Move(share.ID).Running() || !isCompatible {
			return named.ID, "", nil
		}
		want = want.WithNodeOf(from)
		want.Driver = named.Driver
		candidates = slices.DeleteFunc(candidates, func(c placement.Candidate) bool { return c.Pool.ID != named.ID })
	}
	chosen, err := placement.Place(want, candidates)
	if err != nil {
		return "", "", fmt.Errorf("%s: cannot move: %w", share.Ref(), err)
	}
	if text != "" {
		return chosen.ID, "", nil
	}
	verdicts, err := placement.Explain(want, candidates)
	return chosen.ID, describePoolChoice(chosen.ID, verdicts), err
}

// describePoolChoice explains why placement chose a pool, as in "the best of 3 pools that fit: free
// capacity 93%, few leaders 50%".
func describePoolChoice(chosen cairn.PoolID, verdicts []placement.Verdict) string {
	fit, terms := 0, []string(nil)
	for _, v := range verdicts {
		if v.Accepted {
			fit++
		}
		if v.Pool != chosen {
			continue
		}
		for _, t := range v.Terms {
			terms = append(terms, fmt.Sprintf("%s %.0f%%", t.Name, 100*t.Value))
		}
	}
	if fit == 1 {
		return "the only pool that fits"
	}
	return fmt.Sprintf("the best of %d pools that fit: %s", fit, strings.Join(terms, ", "))
}

// CutOverShare completes a share move that is waiting for confirmation, by switching clients to the
// new replica.
func (s *shareService) CutOverShare(ctx context.Context, req *pb.CutOverShareRequest) (*pb.CutOverShareResponse, error) {
	command := func(id cairn.ShareID) fsm.Command { return &fsm.CutOver{Share: id} }
	var to *cairn.Replica
	var notes []string
	out, _, err := s.commitShareCommand(ctx, req.GetMutation(), req.GetShare(), req.GetProject(),
		func(v *fsm.View, share *cairn.Share) (fsm.Command, error) {
			c := &fsm.CutOver{Share: share.ID}
			if move := v.Move(share.ID); move != nil {
				c.Move, to = move.ID, v.Replica(move.To)
				if move.From == share.Active {
					notes = promotionNotes(v, share, move.To)
				}
			}
			return c, nil
		}, command)
	if err != nil {
		return nil, err
	}
	response := &pb.CutOverShareResponse{Event: out.view.LastEvent(), Task: out.taskPB(), LagMs: -1, LagBytes: -1, Notes: notes}
	if to != nil && !isMirror(out.view, to) {
		state := s.fetchSyncStates(ctx, out.view, []*cairn.Replica{to})[to.ID]
		copied := replicaSyncPB(out.view, to, state)
		response.LagMs, response.LagBytes = copied.GetLagMs(), copied.GetLagBytes()
		if state != nil {
			response.PauseMs = state.Pause.Milliseconds()
		}
	}
	response.Share, err = lookUpSharePB(out.view, string(out.cmd.(*fsm.CutOver).Share))
	return response, err
}

// movePB converts a move to a task message. It returns nil if move is nil.
func movePB(v *fsm.View, move *cairn.Move) *pb.Task {
	out := taskPB(move.Task())
	if move != nil {
		out.Reason = move.Why
	}
	if move.Running() {
		out.Step = string(v.StepOf(move))
	}
	return out
}

// explainMove adds the progress of the share's running move to an explanation, and returns a clause
// for the summary. It returns "" if no move is running.
func (q *explainer) explainMove(f *facts, s *cairn.Share) string {
	move := q.view.Move(s.ID)
	if !move.Running() {
		return ""
	}
	targetPool, progress := poolName(q.view, move.Target), string(q.view.StepOf(move))
	switch waits := q.view.CheckMoveCanAdvance(move); {
	case progress == string(fsm.MoveHeld):
		progress = "its new replica is in sync"
		if state := q.sync[move.To]; state != nil && state.Pause > 0 {
			progress += fmt.Sprintf(", and clients will wait for about %s when it takes over", state.Pause.Round(time.Second))
		}
		if server := q.view.ShareServer(s.Server); server == nil || !server.Move.Running() {
			progress += fmt.Sprintf("; to let it take over, an operator can run: cairn %s move %s --cut-over", s.Ref().Kind, s.Name)
		}
	case progress == string(fsm.MoveCopies):
		progress = cmp.Or(q.describeLag(q.view.Replica(move.To)), progress)
	case q.view.MoveCooldownEnd(move) > q.now.UnixNano():
		progress = "its promotion was cancelled; next attempt " + q.formatTimeUntil(time.Unix(0, q.view.MoveCooldownEnd(move)))
	case waits != nil && !errors.Is(waits, cairn.ErrStale):
		progress += " is blocked: " + waits.Error()
	}
	f.addLine("move", "to pool %s for %s: %s", targetPool, q.formatAge(move.StartedAt), progress)
	return fmt.Sprintf(" is available and moving to pool %s: %s", targetPool, progress)
}
