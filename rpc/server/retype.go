package server

import (
	"context"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// RetypeShare is described in the proto file.
func (s *shareService) RetypeShare(ctx context.Context, req *pb.RetypeShareRequest) (*pb.RetypeShareResponse, error) {
	task, replica, answer := cairn.TaskID(newID()), cairn.ReplicaID(newID()), &pb.RetypeShareResponse{}
	out, found, err := s.onShare(ctx, req.GetMutation(), req.GetShare(), req.GetProject(),
		func(v *fsm.View, share *cairn.Share) (fsm.Command, error) {
			kind := v.OfferedType(req.GetType())
			if kind == nil {
				return nil, fmt.Errorf("type %s: %w", shown(req.GetType()), cairn.ErrNotFound)
			}
			c := &fsm.RetypeShare{Share: share.ID, Type: kind.Name}
			why, err := s.leaves(v, share, kind)
			answer.Why = why
			if err != nil || why == "" {
				return c, err
			}
			if req.GetStay() {
				return nil, fmt.Errorf("%s: would have to move to get type %s: %s: %w", share.Ref(), kind.Name, why, cairn.ErrPrecondition)
			}
			if c.To.Pool, err = s.placeRetyped(v, share, kind); err != nil {
				return nil, fmt.Errorf("%s: cannot get type %s where it is (%s), nor by a move: %w", share.Ref(), kind.Name, why, err)
			}
			c.Task, c.To.ID = task, replica
			return c, nil
		},
		func(id cairn.ShareID) fsm.Command { return &fsm.RetypeShare{Share: id} })
	if err != nil {
		return nil, err
	}
	c := out.cmd.(*fsm.RetypeShare)
	if c.To.Pool != "" {
		answer.Pool = poolName(out.view, c.To.Pool)
	}
	if out.dry && found != nil {
		answer.Share = sharePB(out.view, found, out.view.Task(found.ID))
		return answer, nil
	}
	answer.Event, answer.Task = out.view.LastEvent(), out.taskPB()
	answer.Share, err = storedShare(out.view, string(c.Share))
	return answer, err
}

// leaves says why a share cannot stay where it is when it gets another type; "" if it can.
func (s *Server) leaves(v *fsm.View, share *cairn.Share, kind *cairn.ShareType) (string, error) {
	if why := v.MadeOtherwise(share, kind); why != "" {
		return why, nil
	}
	copies := placement.NodesOf(v, share)
	req := placement.Request{Fit: fsm.Fit{Type: kind, Protocol: share.Protocol, Replicated: len(copies) > 1}, Size: share.Size}
	candidates := s.candidates(v)
	for r := range v.ReplicasOf(share.ID) {
		at := slices.IndexFunc(candidates, func(c placement.Candidate) bool { return c.Pool.ID == r.Pool })
		if at < 0 {
			continue
		}
		if why, err := placement.Unfit(req, candidates[at]); err != nil || why != "" {
			return "pool " + poolName(v, r.Pool) + ": " + why, err
		}
	}
	return "", nil
}

// placeRetyped finds the pool where the only copy of a share gets its new type, also on the same node.
func (s *Server) placeRetyped(v *fsm.View, share *cairn.Share, kind *cairn.ShareType) (cairn.PoolID, error) {
	from := v.Replica(share.Active)
	want := placement.MoveRequest(v, share, from)
	want.Type, want.Apart = kind, nil
	pool, err := placement.Place(want, slices.DeleteFunc(s.candidates(v), func(c placement.Candidate) bool { return c.Pool.ID == from.Pool }))
	if err != nil {
		return "", err
	}
	return pool.ID, nil
}
