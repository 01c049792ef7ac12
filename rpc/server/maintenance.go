package server

import (
	"context"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// SetNodeMaintenance starts, changes or ends a node's maintenance window.
func (s *nodeService) SetNodeMaintenance(ctx context.Context, req *pb.SetNodeMaintenanceRequest) (*pb.SetNodeMaintenanceResponse, error) {
	length, err := parseTTL("maintenance in seconds", req.GetSeconds(), time.Second, 0, fsm.MaxMaintenance)
	if err != nil {
		return nil, err
	}
	out, _, err := s.commitNodeCommand(ctx, req.GetMutation(), req.GetNode(),
		func(id cairn.NodeID) fsm.Command { return &fsm.SetMaintenance{Node: id, Duration: int64(length)} })
	if err != nil {
		return nil, err
	}
	n := out.view.Node(cairn.NodeID(out.id))
	if n == nil {
		return nil, objectDeletedError(cairn.KindNode, out.id)
	}
	row := *n
	if out.isDryRun {
		if row.MaintenanceUntil = 0; length > 0 {
			row.MaintenanceUntil = s.nowNanos() + int64(length)
		}
	}
	raft := s.cfg.Membership.Status()
	response := &pb.SetNodeMaintenanceResponse{Node: nodePB(out.view, &row, raft)}
	if length > 0 {
		response.Notes = nodeStopNotes(out.view, n, raft)
	}
	return response, nil
}
