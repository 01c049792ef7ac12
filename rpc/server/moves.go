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

// MoveShare is described in the proto file.
func (s *shareService) MoveShare(ctx context.Context, req *pb.MoveShareRequest) (*pb.MoveShareResponse, error) {
	replica, task, why := cairn.ReplicaID(newID()), cairn.TaskID(newID()), ""
	out, found, err := s.onShare(ctx, req.GetMutation(), req.GetShare(), req.GetProject(),
		func(v *fsm.View, share *cairn.Share) (fsm.Command, error) {
			from, err := movedFrom(v, share, req.GetReplica())
			if err != nil {
				return nil, err
			}
			c := &fsm.MoveShare{Share: share.ID, Task: task, From: from.ID, To: fsm.Placement{ID: replica}, Held: req.GetHold()}
			c.To.Pool, why, err = s.placeMove(v, share, from, req.GetPool())
			return c, err
		},
		func(share cairn.ShareID) fsm.Command { return &fsm.MoveShare{Share: share} })
	if err != nil {
		return nil, err
	}
	c := out.cmd.(*fsm.MoveShare)
	answer := &pb.MoveShareResponse{Pool: poolName(out.view, c.To.Pool), Why: why, Event: out.view.LastEvent(), Task: out.taskPB()}
	if out.dry && found != nil {
		answer.Share = sharePB(out.view, found, out.view.Task(found.ID))
		return answer, nil
	}
	if move := out.view.Move(c.Share); move != nil {
		answer.Pool = poolName(out.view, move.Target)
	}
	answer.Share, err = storedShare(out.view, string(c.Share))
	return answer, err
}

// movedFrom is the replica that the request names, or the active one.
func movedFrom(v *fsm.View, share *cairn.Share, text string) (*cairn.Replica, error) {
	if text == "" {
		return v.Replica(share.Active), nil
	}
	return replicaOf(v, share, text)
}

// placeMove finds the pool that the request names, or chooses one on another node and says why. Whether the driver can do it, and what to do if
// not, the state machine says best.
func (s *Server) placeMove(v *fsm.View, share *cairn.Share, from *cairn.Replica, text string) (pool cairn.PoolID, why string, err error) {
	want := placement.MoveRequest(v, share, from)
	candidates := s.candidates(v)
	if text != "" {
		named, err := findPool(v, text)
		if err != nil {
			return "", "", err
		}
		if home := v.Pool(from.Pool); named.ID == from.Pool || v.Move(share.ID).Running() || named.Driver != want.Driver && !fsm.Exchanges(home, named) {
			return named.ID, "", nil
		}
		want.Driver = named.Driver
		candidates = slices.DeleteFunc(candidates, func(c placement.Candidate) bool { return c.Pool.ID != named.ID })
		want.Apart = slices.DeleteFunc(want.Apart, func(id cairn.NodeID) bool { return id == from.Node }) // it does not stay there
	}
	chosen, err := placement.Place(want, candidates)
	if err != nil {
		return "", "", fmt.Errorf("%s: cannot move: %w", share.Ref(), err)
	}
	if text != "" {
		return chosen.ID, "", nil
	}
	verdicts, err := placement.Explain(want, candidates)
	return chosen.ID, whyChosen(chosen.ID, verdicts), err
}

// whyChosen is "the best of 3 pools: free capacity 93%, few leaders 50%".
func whyChosen(chosen cairn.PoolID, verdicts []placement.Verdict) string {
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

// CutOverShare is described in the proto file.
func (s *shareService) CutOverShare(ctx context.Context, req *pb.CutOverShareRequest) (*pb.CutOverShareResponse, error) {
	command := func(id cairn.ShareID) fsm.Command { return &fsm.CutOver{Share: id} }
	var to *cairn.Replica
	out, _, err := s.onShare(ctx, req.GetMutation(), req.GetShare(), req.GetProject(),
		func(v *fsm.View, share *cairn.Share) (fsm.Command, error) {
			c := &fsm.CutOver{Share: share.ID}
			if move := v.Move(share.ID); move != nil {
				c.Move, to = move.ID, v.Replica(move.To)
			}
			return c, nil
		}, command)
	if err != nil {
		return nil, err
	}
	answer := &pb.CutOverShareResponse{Event: out.view.LastEvent(), Task: out.taskPB(), LagMs: -1, LagBytes: -1}
	if to != nil {
		state := s.syncStates(ctx, out.view, []*cairn.Replica{to})[to.ID]
		copied := syncPB(out.view, to, state)
		answer.LagMs, answer.LagBytes = copied.GetLagMs(), copied.GetLagBytes()
		if state != nil {
			answer.PauseMs = state.Pause.Milliseconds()
		}
	}
	answer.Share, err = storedShare(out.view, string(out.cmd.(*fsm.CutOver).Share))
	return answer, err
}

// movePB renders the newest move of a share as a task, nil if there is none.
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

// move adds what a running move of the share does or waits for, and returns it for the summary; "" if there is none.
func (q *question) move(f *facts, s *cairn.Share) string {
	move := q.view.Move(s.ID)
	if !move.Running() {
		return ""
	}
	where, what := poolName(q.view, move.Target), string(q.view.StepOf(move))
	switch waits := q.view.MoveWaits(move); {
	case what == string(fsm.MoveHeld):
		what = "its new replica is in sync"
		if state := q.sync[move.To]; state != nil && state.Pause > 0 {
			what += fmt.Sprintf(", and clients will wait for about %s when it takes over", state.Pause.Round(time.Second))
		}
		what += fmt.Sprintf("; to let it take over: cairn %s move %s --cut-over", s.Ref().Kind, s.Name)
	case what == string(fsm.MoveCopies):
		what = cmp.Or(q.behind(q.view.Replica(move.To)), what)
	case q.view.MoveRests(move) > q.now.UnixNano():
		what = "its promotion was called off; next attempt " + q.in(time.Unix(0, q.view.MoveRests(move)))
	case waits != nil && !errors.Is(waits, cairn.ErrStale):
		what += " waits: " + waits.Error()
	}
	f.add("move", "to pool %s for %s: %s", where, q.since(move.StartedAt), what)
	return fmt.Sprintf(" is available and moving to pool %s: %s", where, what)
}
