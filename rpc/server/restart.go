package server

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/handover"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/errs"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// stopReportTimeout is how long RestartNode waits until the node is marked as stopping.
const stopReportTimeout = 3 * time.Second

// GetNodeRestart returns a node's progress in a rolling restart.
func (s *nodeService) GetNodeRestart(ctx context.Context, req *pb.GetNodeRestartRequest) (*pb.GetNodeRestartResponse, error) {
	v, n, err := s.readNode(ctx, req.GetNode())
	if err != nil {
		return nil, err
	}
	server, err := s.controlRestart(ctx, n, &peerv1.ControlRestartRequest{Checks: req.GetCheck()})
	if err != nil {
		return nil, err
	}
	response := &pb.GetNodeRestartResponse{
		State: server.GetState(), RunId: server.GetRunId(), Ready: server.GetIsReady() && !n.IsStopping, Outdated: server.GetIsOutdated(),
		Version: server.GetVersion(), InstalledVersion: server.GetInstalledVersion(),
	}
	if req.GetCheck() {
		response.Interruptions = truncateToMessageLimit(s.describeRestartImpact(ctx, v, n))
	}
	return response, nil
}

// SetNodeRestart records a node's progress in a rolling restart.
func (s *nodeService) SetNodeRestart(ctx context.Context, req *pb.SetNodeRestartRequest) (*pb.SetNodeRestartResponse, error) {
	if !slices.Contains([]string{"none", "due", "done"}, req.GetState()) {
		return nil, fmt.Errorf("state of the restart: want none, due or done: %w", cairn.ErrInvalid)
	}
	_, n, err := s.readNode(ctx, req.GetNode())
	if err == nil && !req.GetMutation().GetDryRun() {
		_, err = s.controlRestart(ctx, n, &peerv1.ControlRestartRequest{State: req.GetState()})
	}
	return &pb.SetNodeRestartResponse{}, err
}

// RestartNode restarts a node's server, if the cluster can spare it.
func (s *nodeService) RestartNode(ctx context.Context, req *pb.RestartNodeRequest) (*pb.RestartNodeResponse, error) {
	if req.GetRunId() == "" {
		return nil, fmt.Errorf("restart: the ID of the server's run is missing: %w", cairn.ErrInvalid)
	}
	select {
	case s.restartingNode <- struct{}{}:
		defer func() { <-s.restartingNode }()
	case <-ctx.Done():
		return nil, fmt.Errorf("another node is being restarted; try again: %w", cairn.ErrBusy)
	}
	_, n, err := s.readNode(ctx, req.GetNode())
	if err != nil {
		return nil, err
	}
	if n.IsStopping && n.State == cairn.NodeUp { // The request is a retry.
		return &pb.RestartNodeResponse{}, nil
	}
	server, err := s.controlRestart(ctx, n, &peerv1.ControlRestartRequest{Checks: true})
	if err != nil || server.GetRunId() != req.GetRunId() {
		return &pb.RestartNodeResponse{}, err
	}
	v, n, err := s.readNode(ctx, string(n.ID)) // The check can take a minute.
	if err != nil {
		return nil, err
	}
	if obstacle := cmp.Or(s.findRestartObstacle(v), findLockedShare(v, n.ID)); obstacle != "" {
		return nil, fmt.Errorf("node %s: cannot restart now: %s; try again when that has ended: %w", n.Name, obstacle, cairn.ErrBusy)
	}
	if impact := s.describeRestartImpact(ctx, v, n); len(impact) > 0 && !req.GetAllowInterruptions() {
		return nil, fmt.Errorf("node %s: its restart would interrupt clients: %s: %w", n.Name, impact[0], cairn.ErrPrecondition)
	}
	if req.GetMutation().GetDryRun() {
		return &pb.RestartNodeResponse{}, nil
	}
	if _, err := s.controlRestart(ctx, n, &peerv1.ControlRestartRequest{RestartsRun: req.GetRunId()}); err != nil {
		return nil, err
	}
	s.awaitStopReport(ctx, n)
	return &pb.RestartNodeResponse{}, nil
}

func (s *Server) readNode(ctx context.Context, text string) (*fsm.View, *cairn.Node, error) {
	v, err := s.viewForRead(ctx, nil)
	if err != nil {
		return nil, nil, err
	}
	n, err := findNode(v, text)
	return v, n, err
}

func (s *Server) controlRestart(ctx context.Context, n *cairn.Node, request *peerv1.ControlRestartRequest) (*peerv1.ControlRestartResponse, error) {
	switch {
	case n.State != cairn.NodeUp:
		return nil, fmt.Errorf("node %s: is down: %w", n.Name, cairn.ErrUnavailable)
	case s.cfg.ControlRestart == nil || n.CommandVersion < handover.RestartVersion:
		return nil, fmt.Errorf("node %s: runs a release that cannot restart itself; upgrade it by hand: %w", n.Name, cairn.ErrUpgrade)
	}
	response, err := s.cfg.ControlRestart(ctx, n.ID, request)
	if err != nil {
		return nil, fmt.Errorf("node %s: %w", n.Name, errs.FromStatus(err))
	}
	return response, nil
}

// findRestartObstacle returns why no node may restart now, or "".
func (s *Server) findRestartObstacle(v *fsm.View) string {
	for n := range v.NodesByName() {
		if n.IsStopping {
			return "node " + n.Name + " is stopping"
		}
	}
	for _, c := range slices.AppendSeq(quorumConditions(v, s.cfg.Membership.Status(), s.cfg.Self, true, true), placement.Conditions(v)) {
		if handover.DelaysRestart(c.Reason, c.Health) {
			return c.Resource.String() + ": " + c.Message
		}
	}
	return ""
}

// findLockedShare returns why a share that the node should hand over cannot be promoted now, or "".
// A restart would fail it over.
func findLockedShare(v *fsm.View, node cairn.NodeID) string {
	for _, s := range sharesOnNode(v, node) {
		if r := v.Replica(s.Active); r == nil || r.Node != node || s.Deleted() || !handover.CanHandOverAtStop(v, s, node) {
			continue
		}
		if err := v.CheckLocks(s.ID, cairn.TaskPromote); err != nil {
			return cairn.TrimSentinels(err.Error())
		}
	}
	return ""
}

// describeRestartImpact is the verdict of CheckNodeStop without the shares that are handed over.
func (s *Server) describeRestartImpact(ctx context.Context, v *fsm.View, n *cairn.Node) []string {
	return append(describeNodeStopImpact(v, n, s.cfg.Membership.Status(), true), s.describeBoundClients(ctx, v, n)...)
}

// awaitStopReport returns when findRestartObstacle sees the node's stop. A single node reports none.
func (s *Server) awaitStopReport(ctx context.Context, old *cairn.Node) {
	ctx, cancel := context.WithTimeout(ctx, stopReportTimeout)
	defer cancel()
	for len(s.cfg.Membership.Status().Members) > 1 {
		if n := s.cfg.State.View().Node(old.ID); n == nil || n.IsStopping || n.RegisteredAt != old.RegisteredAt {
			return
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return
		}
	}
}
