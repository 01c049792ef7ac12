package server

import (
	"context"
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// PlanRebalance returns the moves or promotions that a rebalance would perform.
func (s *clusterService) PlanRebalance(ctx context.Context, req *pb.PlanRebalanceRequest) (*pb.PlanRebalanceResponse, error) {
	v, err := s.viewForRead(ctx, nil)
	if err != nil {
		return nil, err
	}
	return &pb.PlanRebalanceResponse{Shifts: s.planRebalanceMoves(v, req.GetRoles())}, nil
}

// StartRebalance starts a rebalance task, unless the cluster is already balanced.
func (s *clusterService) StartRebalance(ctx context.Context, req *pb.StartRebalanceRequest) (*pb.StartRebalanceResponse, error) {
	v, err := s.viewForRead(ctx, nil)
	if err != nil {
		return nil, err
	}
	response := &pb.StartRebalanceResponse{}
	_, isRetry := v.Request(req.GetMutation().GetToken())
	if running := v.Rebalance(); running == nil || running.IsAutomatic {
		if response.Shifts = s.planRebalanceMoves(v, req.GetRoles()); len(response.Shifts) == 0 && !isRetry {
			return response, nil
		}
	}
	c := &fsm.StartRebalance{Task: cairn.TaskID(newID()), Roles: req.GetRoles(), Total: int64(len(response.Shifts))}
	if old := v.OutdatedNodeNames(fsm.Version(c)); len(old) > 0 {
		return nil, fmt.Errorf("rebalance: is not supported by all nodes; upgrade %s first: %w", strings.Join(old, ", "), cairn.ErrUpgrade)
	}
	out, err := s.commitMutation(ctx, change{mutation: req.GetMutation(), build: func(*fsm.View) (fsm.Command, error) { return c, nil }, replay: func(string) fsm.Command { return c }})
	if err != nil {
		return nil, err
	}
	response.Task = out.taskPB()
	return response, nil
}

func (s *Server) planRebalanceMoves(v *fsm.View, roles bool) (shifts []*pb.Shift) {
	for _, c := range placement.Rebalance(v, s.cfg.PoolFree, roles) {
		shifts = append(shifts, &pb.Shift{
			Id: string(c.Share.ID), Project: string(c.Share.Project), Share: c.Share.Name, Format: string(c.Share.Format), Size: c.Share.Size,
			Replica: string(c.Replica), From: poolName(v, c.From), To: poolName(v, c.To),
		})
	}
	return shifts
}
