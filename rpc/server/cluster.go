package server

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type clusterService struct {
	pb.UnimplementedClusterServiceServer
	*Server
}

// GetClusterStatus returns this node's view of the Raft leader and members.
func (s *clusterService) GetClusterStatus(context.Context, *pb.GetClusterStatusRequest) (*pb.GetClusterStatusResponse, error) {
	v, raft := s.cfg.State.View(), s.cfg.Membership.Status()
	_, diverged := s.cfg.State.Machine().Divergence()
	response := &pb.GetClusterStatusResponse{
		AnsweredBy: nodeName(v, s.cfg.Self), Term: raft.Term, AppliedIndex: v.Index(), Diverged: diverged,
		Digest: fmt.Sprintf("%016x", v.Digest()),
	}
	if c := v.Cluster(); c != nil {
		response.Id, response.Name = string(c.ID), c.Name
	}
	if raft.Leader != "" {
		response.Leader = nodeName(v, raft.Leader)
	}
	for _, m := range raft.Members {
		member := &pb.Member{
			Node: nodeName(v, m.Node), Address: m.Address, Role: raft.raftRole(m.Node), LastIndex: m.LastIndex, ClockOffsetMs: m.ClockOffset.Milliseconds(),
		}
		if n := v.Node(m.Node); n != nil {
			member.State = string(raft.nodeState(n))
		}
		response.Members = append(response.Members, member)
	}
	slices.SortFunc(response.Members, func(a, b *pb.Member) int { return cmp.Compare(a.Node, b.Node) })
	return response, nil
}

// TransferLeadership transfers Raft leadership to the requested voter, or to any other voter.
func (s *clusterService) TransferLeadership(ctx context.Context, req *pb.TransferLeadershipRequest) (*pb.TransferLeadershipResponse, error) {
	v, err := s.viewForRead(ctx, nil)
	if err != nil {
		return nil, err
	}
	raft := s.cfg.Membership.Status()
	to := cairn.NodeID("")
	if req.GetNode() != "" {
		n, err := findNode(v, req.GetNode())
		if err != nil {
			return nil, err
		}
		switch to = n.ID; {
		case to == raft.Leader:
			return &pb.TransferLeadershipResponse{Leader: n.Name}, nil
		case n.IsWitness:
			return nil, witnessError(n.Name, "cannot lead; choose a storage node")
		case raft.raftRole(to) != "voter":
			return nil, fmt.Errorf("node %s: is not a voter, so it cannot lead: %w", n.Name, cairn.ErrPrecondition)
		case n.State != cairn.NodeUp:
			return nil, fmt.Errorf("node %s: is %s, so it cannot lead: %w", n.Name, n.State, cairn.ErrPrecondition)
		}
	}
	if to == "" && !slices.ContainsFunc(raft.Members, func(m Member) bool { return m.Voter && m.Node != raft.Leader && !v.IsWitness(m.Node) }) {
		return nil, fmt.Errorf("cluster: has no other voter that could lead: %w", cairn.ErrPrecondition)
	}
	if req.GetMutation().GetDryRun() {
		return &pb.TransferLeadershipResponse{Leader: req.GetNode()}, nil
	}
	if err := s.cfg.Leadership.TransferLeadership(ctx, to); err != nil {
		return nil, wrapDeadlineAsTimeout(err)
	}
	leader, err := s.waitForNextLeader(ctx)
	if err != nil {
		return nil, fmt.Errorf("leadership: was transferred, but the new leader is not known yet (%v): %w", err, cairn.ErrUnknownOutcome)
	}
	return &pb.TransferLeadershipResponse{Leader: nodeName(v, leader)}, nil
}

// waitForNextLeader waits for the election that follows a leadership transfer. For a moment after
// the transfer, AwaitLeader may still report this node as the leader.
func (s *Server) waitForNextLeader(ctx context.Context) (cairn.NodeID, error) {
	for {
		leader, _, err := s.cfg.Leadership.AwaitLeader(ctx)
		if err != nil || leader != s.cfg.Self || s.cfg.Leadership.IsLeader() {
			return leader, err
		}
		select {
		case <-time.After(10 * time.Millisecond):
		case <-ctx.Done():
			return "", ctx.Err()
		}
	}
}
