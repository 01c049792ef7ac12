package server

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// MoveShareServer starts to move a server with its shares to another node.
func (s *shareServerService) MoveShareServer(ctx context.Context, req *pb.MoveShareServerRequest) (*pb.MoveShareServerResponse, error) {
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			row, err := callerOf(ctx).findShareServer(v, req.GetServer())
			if err != nil {
				return nil, err
			}
			node, pool, err := findMoveDestination(v, req)
			if err != nil {
				return nil, err
			}
			cmd, err := (&placement.Planner{Free: s.cfg.PoolFree}).MoveServer(v, row, node, pool)
			if err != nil {
				return nil, err
			}
			cmd.Held = req.GetHold()
			return cmd, nil
		},
		replay: func(id string) fsm.Command { return &fsm.MoveShareServer{ID: cairn.ShareServerID(id)} },
	})
	if err != nil {
		return nil, err
	}
	server, err := s.lookUpShareServerPB(ctx, out.view, out.id)
	if err != nil {
		return nil, err
	}
	response := &pb.MoveShareServerResponse{Server: server, Node: server.GetMove().GetTarget(), Task: out.taskPB()}
	if cmd := out.cmd.(*fsm.MoveShareServer); !out.replayed {
		response.Node = nodeName(out.view, cmd.Target)
		for _, c := range cmd.Copies {
			if share := out.view.Share(c.Share); share != nil {
				response.Copies = append(response.Copies, &pb.ShareCopy{Share: share.Name, Pool: poolName(out.view, c.To.Pool), Size: share.Size})
			}
		}
	}
	return response, nil
}

// findMoveDestination returns the node and the pool that a request names. Each may be "".
func findMoveDestination(v *fsm.View, req *pb.MoveShareServerRequest) (node cairn.NodeID, _ cairn.PoolID, _ error) {
	if req.GetNode() != "" {
		found, err := findNode(v, req.GetNode())
		if err != nil {
			return "", "", err
		}
		node = found.ID
	}
	if req.GetPool() == "" {
		return node, "", nil
	}
	pool, err := findPool(v, req.GetPool())
	switch {
	case err != nil:
		return "", "", err
	case node != "" && node != pool.Node:
		return "", "", fmt.Errorf("pool %s: is not on node %s: %w", poolName(v, pool.ID), nodeName(v, node), cairn.ErrInvalid)
	}
	return pool.Node, pool.ID, nil
}

// CutOverShareServer resumes a held move.
func (s *shareServerService) CutOverShareServer(ctx context.Context, req *pb.CutOverShareServerRequest) (*pb.CutOverShareServerResponse, error) {
	out, err := s.commitServerCommand(ctx, req, func(id cairn.ShareServerID) fsm.Command { return &fsm.CutOverShareServer{ID: id} })
	if err != nil {
		return nil, err
	}
	server, err := s.lookUpShareServerPB(ctx, out.view, out.id)
	return &pb.CutOverShareServerResponse{Server: server}, err
}

// CancelShareServerMove cancels a running move.
func (s *shareServerService) CancelShareServerMove(ctx context.Context, req *pb.CancelShareServerMoveRequest) (*pb.CancelShareServerMoveResponse, error) {
	out, err := s.commitServerCommand(ctx, req, func(id cairn.ShareServerID) fsm.Command { return &fsm.CancelShareServerMove{ID: id} })
	if err != nil {
		return nil, err
	}
	server, err := s.lookUpShareServerPB(ctx, out.view, out.id)
	return &pb.CancelShareServerMoveResponse{Server: server}, err
}

// moveTargets returns the replicas that the shares of a moving server have on its target.
func moveTargets(v *fsm.View, s *cairn.ShareServer) (replicas []*cairn.Replica) {
	if !s.Move.Running() {
		return nil
	}
	for share := range v.LiveSharesOfServer(s) {
		if r := v.ReplicaOn(share, s.Move.Target); r != nil {
			replicas = append(replicas, r)
		}
	}
	return replicas
}

func serverMovePB(v *fsm.View, s *cairn.ShareServer, states map[cairn.ReplicaID]*SyncState) *pb.ServerMove {
	move := s.Move
	if move.ID == "" {
		return nil
	}
	out := &pb.ServerMove{
		Id: string(move.ID), Source: nodeName(v, move.Source), Target: nodeName(v, move.Target), State: string(move.State), Held: move.Held,
		Fault: faultPB(move.Fault), StartedAt: formatTimestamp(move.StartedAt), EndedAt: formatTimestamp(move.EndedAt),
	}
	if move.State == cairn.TaskSucceeded {
		out.Percent = 100
	}
	if !move.Running() {
		return out
	}
	step, blocked := v.ServerMoveStep(s)
	if out.Step = string(step); blocked != nil {
		out.WaitingFor = cairn.FaultOf(blocked).Message
	}
	targets := moveTargets(v, s)
	out.Percent = copyPercent(v, targets, states)
	for _, r := range targets {
		fault := r.Have.Fault
		if state := states[r.ID]; fault.Healthy() && state != nil && state.Error != "" {
			fault = cairn.Fault{Code: cairn.FaultUnknown, Message: state.Error}
		}
		if !fault.Healthy() {
			fault.Message = v.Share(r.Share).Ref().String() + ": " + fault.Message
			out.Fault = faultPB(fault)
		}
	}
	return out
}

// copyPercent estimates how much of their shares the replicas have, weighted by the shares' sizes.
// It returns 100 only if all are in sync.
func copyPercent(v *fsm.View, replicas []*cairn.Replica, states map[cairn.ReplicaID]*SyncState) int32 {
	var copied, total float64
	limit := int32(100)
	for _, r := range replicas {
		size := float64(v.Share(r.Share).Size)
		total += size
		if r.Role == cairn.RoleActive || r.State == cairn.ReplicaInSync {
			copied += size
			continue
		}
		limit = 99
		if state := states[r.ID]; state != nil && state.Total > 0 {
			copied += size * min(1, float64(state.Received)/float64(state.Total))
		}
	}
	if limit == 100 {
		return limit
	}
	return min(limit, int32(100*copied/total))
}
