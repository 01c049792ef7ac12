package server

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/handover"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/namelist"
	"github.com/cairn-storage/cairn/internal/policy"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type nodeService struct {
	pb.UnimplementedNodeServiceServer
	*Server
}

// Default and maximum lifetime of a join token.
const (
	defaultJoinTokenTTL = time.Hour
	maxJoinTokenTTL     = day
)

// CreateNodeToken creates a join token for a new or rejoining node.
func (s *nodeService) CreateNodeToken(ctx context.Context, req *pb.CreateNodeTokenRequest) (*pb.CreateNodeTokenResponse, error) {
	if req.GetName() != "" || req.GetRejoin() {
		if err := checkName(cairn.KindNode, req.GetName()); err != nil {
			return nil, err
		}
	} else if s.cfg.State.View().CommandVersion() < fsm.UnnamedTokenVersion {
		return nil, fmt.Errorf("join token: needs the name of the node until all nodes are upgraded: %w", cairn.ErrUpgrade)
	}
	ttl, err := parseTTL("token lifetime in seconds", req.GetTtlSeconds(), time.Second, defaultJoinTokenTTL, maxJoinTokenTTL)
	if err != nil {
		return nil, err
	}
	if req.GetMutation().GetDryRun() {
		row := cairn.JoinToken{
			ID: cairn.TokenID(newID()), Node: cairn.NodeID(newID()), Name: req.GetName(), SecretHash: make([]byte, sha256.Size),
			ExpiresAt: s.cfg.Now().Add(ttl).UnixNano(), Rejoin: req.GetRejoin(),
		}
		if row.Rejoin {
			v, err := s.viewForRead(ctx, nil)
			if err != nil {
				return nil, err
			}
			node, err := findNode(v, row.Name)
			if err != nil {
				return nil, err
			}
			row.Node = node.ID
		}
		_, err := s.commitMutation(ctx, changeFromCommand(req.GetMutation(), &fsm.CreateJoinToken{Token: row}))
		return &pb.CreateNodeTokenResponse{ExpiresAt: formatTimestamp(row.ExpiresAt)}, err
	}
	meta, err := s.commandMeta(ctx, req.GetMutation())
	if err != nil {
		return nil, err
	}
	create := s.cfg.Authority.CreateToken
	if req.GetRejoin() {
		create = s.cfg.Authority.RejoinToken
	}
	token, node, err := create(ctx, meta, req.GetName(), ttl)
	if err != nil {
		return nil, wrapDeadlineAsTimeout(err)
	}
	v, err := s.viewAtIndex(ctx, latestIndex)
	if err != nil {
		return nil, err
	}
	for row := range v.Tokens() {
		if row.Node == node {
			return &pb.CreateNodeTokenResponse{Token: token, Id: string(row.ID), ExpiresAt: formatTimestamp(row.ExpiresAt)}, nil
		}
	}
	return nil, objectDeletedError(cairn.KindToken, req.GetName())
}

// ListNodeTokens returns the join tokens that are unused and have not expired.
func (s *nodeService) ListNodeTokens(ctx context.Context, req *pb.ListNodeTokensRequest) (*pb.ListNodeTokensResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	response := &pb.ListNodeTokensResponse{}
	for token := range v.Tokens() {
		if len(token.UsedBy) == 0 && token.ExpiresAt > s.nowNanos() {
			response.Tokens = append(response.Tokens, &pb.NodeToken{Id: string(token.ID), Name: token.Name, ExpiresAt: formatTimestamp(token.ExpiresAt)})
		}
	}
	slices.SortFunc(response.Tokens, func(a, b *pb.NodeToken) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Id, b.Id)) })
	return response, nil
}

// DeleteNodeToken revokes a join token.
func (s *nodeService) DeleteNodeToken(ctx context.Context, req *pb.DeleteNodeTokenRequest) (*pb.DeleteNodeTokenResponse, error) {
	if req.GetId() == "" {
		return nil, fmt.Errorf("token: ID is missing: %w", cairn.ErrInvalid)
	}
	_, err := s.commitMutation(ctx, changeFromCommand(req.GetMutation(), &fsm.DeleteJoinToken{ID: cairn.TokenID(req.GetId())}))
	return &pb.DeleteNodeTokenResponse{}, err
}

// ListNodes returns all nodes, sorted by name.
func (s *nodeService) ListNodes(ctx context.Context, req *pb.ListNodesRequest) (*pb.ListNodesResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	// Only the leader knows the versions.
	if response := readFromLeader[pb.ListNodesResponse](ctx, s.Server, pb.NodeService_ListNodes_FullMethodName, req); response != nil {
		return response, nil
	}
	raft, response := s.cfg.Membership.Status(), &pb.ListNodesResponse{}
	for n := range v.Nodes() {
		response.Nodes = append(response.Nodes, nodePB(v, n, raft))
	}
	slices.SortFunc(response.Nodes, func(a, b *pb.Node) int { return cmp.Compare(a.Name, b.Name) })
	return response, nil
}

// GetNode returns a node and its pools.
func (s *nodeService) GetNode(ctx context.Context, req *pb.GetNodeRequest) (*pb.GetNodeResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	n, err := findNode(v, req.GetNode())
	if err != nil {
		return nil, err
	}
	// Only the leader knows the version and the free space.
	if response := readFromLeader[pb.GetNodeResponse](ctx, s.Server, pb.NodeService_GetNode_FullMethodName, req); response != nil {
		return response, nil
	}
	raft := s.cfg.Membership.Status()
	response := &pb.GetNodeResponse{Node: nodePB(v, n, raft)}
	for p := range v.PoolsOf(n.ID) {
		response.Pools = append(response.Pools, poolPB(v, p, s.cfg.PoolFree(p.ID), raft))
	}
	return response, nil
}

// commitNodeCommand finds a node by name or ID and commits the command for it.
func (s *Server) commitNodeCommand(ctx context.Context, m *pb.Mutation, text string, command func(cairn.NodeID) fsm.Command) (outcome, *cairn.Node, error) {
	var found *cairn.Node
	out, err := s.commitMutation(ctx, change{
		mutation: m,
		build: func(v *fsm.View) (cmd fsm.Command, err error) {
			if found, err = findNode(v, text); err != nil {
				return nil, err
			}
			return command(found.ID), nil
		},
		replay: func(id string) fsm.Command { return command(cairn.NodeID(id)) },
	})
	return out, found, err
}

// DrainNode starts or stops draining a node.
func (s *nodeService) DrainNode(ctx context.Context, req *pb.DrainNodeRequest) (*pb.DrainNodeResponse, error) {
	if req.GetRetire() {
		return s.retireNode(ctx, req)
	}
	out, found, err := s.commitNodeCommand(ctx, req.GetMutation(), req.GetNode(),
		func(id cairn.NodeID) fsm.Command { return &fsm.DrainNode{Node: id, Draining: !req.GetUndo()} })
	if err != nil {
		return nil, err
	}
	n := out.view.Node(cairn.NodeID(out.id))
	switch {
	case n == nil:
		return nil, objectDeletedError(cairn.KindNode, out.id)
	case out.isDryRun && found != nil:
		row := *n
		row.Draining, row.IsRetiring = !req.GetUndo(), row.IsRetiring && !req.GetUndo()
		n = &row
	}
	response := &pb.DrainNodeResponse{Node: nodePB(out.view, n, s.cfg.Membership.Status())}
	for _, share := range sharesOnNode(out.view, n.ID) {
		response.Shares = append(response.Shares, string(share.Project)+"/"+share.Name)
	}
	response.Shares = truncateToMessageLimit(response.Shares)
	if n.Draining {
		response.Staying = truncateToMessageLimit(s.drainBlockers(ctx, out.view, n.ID))
		response.Notes = truncateToMessageLimit(append(s.describeBoundClients(ctx, out.view, n), drainNotes(out.view, n.ID)...))
		response.Notes = append(nodeStopNotes(out.view, n, s.cfg.Membership.Status()), response.GetNotes()...)
	}
	return response, nil
}

// sharesOnNode returns the shares that have a replica on the node, sorted by project and name. It
// omits shares in the recycle bin, which are removed together with the node.
func sharesOnNode(v *fsm.View, node cairn.NodeID) []*cairn.Share {
	var shares []*cairn.Share
	for r := range v.ReplicasOn(node) {
		if s := v.Share(r.Share); s != nil && s.Bin.At == 0 {
			shares = append(shares, s)
		}
	}
	slices.SortFunc(shares, func(a, b *cairn.Share) int {
		return cmp.Or(cmp.Compare(a.Project, b.Project), cmp.Compare(a.Name, b.Name))
	})
	return slices.CompactFunc(shares, func(a, b *cairn.Share) bool { return a.ID == b.ID })
}

// sharesOnlyOnNode returns the names of the shares whose only replica is on the node.
func sharesOnlyOnNode(v *fsm.View, node cairn.NodeID) []string {
	var names []string
	for _, s := range sharesOnNode(v, node) {
		elsewhere := false
		for r := range v.ReplicasOf(s.ID) {
			elsewhere = elsewhere || r.Node != node
		}
		if !elsewhere {
			names = append(names, string(s.Project)+"/"+s.Name)
		}
	}
	return names
}

// RemoveNode removes a node from the cluster. Without Force, it fails if the node has the only
// replica of a share.
func (s *nodeService) RemoveNode(ctx context.Context, req *pb.RemoveNodeRequest) (*pb.RemoveNodeResponse, error) {
	meta, err := s.commandMeta(ctx, req.GetMutation())
	if err != nil {
		return nil, err
	}
	var lost, notes []string
	build := func(v *fsm.View) (fsm.Command, error) {
		n, err := findNode(v, req.GetNode())
		if err != nil {
			return nil, err
		}
		if lost = sharesOnlyOnNode(v, n.ID); len(lost) > 0 && !req.GetForce() {
			return nil, cairn.CauseNodeNotEmpty.Wrap(fmt.Errorf("node %s: has the only replica of %s; move them to another node first: %w",
				n.Name, namelist.Join(lost), cairn.ErrInUse), n.Name)
		}
		if err := checkRemovalKeepsQuorum(v, n, s.cfg.Membership.Status()); err != nil {
			return nil, fmt.Errorf("node %s: cannot be removed: %w: %w", n.Name, err, cairn.ErrPrecondition)
		}
		notes = nodeRemovalNotes(v, n, s.cfg.Membership.Status())
		return &fsm.RemoveNode{Node: n.ID, Force: req.GetForce()}, nil
	}
	c := change{
		mutation: req.GetMutation(),
		build:    build,
		replay:   func(id string) fsm.Command { return &fsm.RemoveNode{Node: cairn.NodeID(id), Force: req.GetForce()} },
	}
	if req.GetMutation().GetDryRun() {
		_, err := s.commitMutation(ctx, c)
		return &pb.RemoveNodeResponse{LostShares: truncateToMessageLimit(lost), Notes: notes}, err
	}
	v, cmd, err := s.buildCommand(ctx, c)
	if err != nil {
		if cmd = s.commandForRetry(v, meta, c); cmd == nil {
			return nil, err
		}
	}
	if err := s.cfg.Membership.RemoveMember(ctx, meta, cmd.(*fsm.RemoveNode).Node, req.GetForce()); err != nil {
		return nil, wrapDeadlineAsTimeout(err)
	}
	return &pb.RemoveNodeResponse{LostShares: truncateToMessageLimit(lost), Notes: notes}, nil
}

// CheckNodeStop reports whether a node can be stopped without losing quorum or making shares
// unavailable.
func (s *nodeService) CheckNodeStop(ctx context.Context, req *pb.CheckNodeStopRequest) (*pb.CheckNodeStopResponse, error) {
	v, n, err := s.readNode(ctx, req.GetNode())
	if err != nil {
		return nil, err
	}
	reasons := append(describeNodeStopImpact(v, n, s.cfg.Membership.Status(), false), s.describeBoundClients(ctx, v, n)...)
	return &pb.CheckNodeStopResponse{Ok: len(reasons) == 0, Reasons: truncateToMessageLimit(reasons)}, nil
}

// countVoters returns the number of voters, and of those that could elect a leader without n.
func countVoters(v *fsm.View, n *cairn.Node, raft Status) (voters, others int) {
	var running []cairn.NodeID
	for _, m := range raft.Members {
		if !m.Voter {
			continue
		}
		voters++
		if other := v.Node(m.Node); m.Node != n.ID && other != nil && other.State == cairn.NodeUp && !other.IsStopping {
			running = append(running, m.Node)
		}
	}
	return voters, countConnected(v, running)
}

// checkRemovalKeepsQuorum returns an error if too few of the remaining voters run.
func checkRemovalKeepsQuorum(v *fsm.View, n *cairn.Node, raft Status) error {
	voters, others := countVoters(v, n, raft)
	isVoter := slices.ContainsFunc(raft.Members, func(m Member) bool { return m.Node == n.ID && m.Voter })
	if remaining := voters - 1; isVoter && remaining > 0 && others <= remaining/2 {
		return fmt.Errorf("only %d of the other %d voters are up and connected, so the quorum would be lost; first start or remove the nodes that are down, or repair the network", others, remaining)
	}
	return nil
}

// describeNodeStopImpact returns one line for each consequence of stopping the node now. With
// isClean, it omits the shares that the server would hand over.
func describeNodeStopImpact(v *fsm.View, n *cairn.Node, raft Status, isClean bool) (reasons []string) {
	voters, left := countVoters(v, n, raft)
	if need := voters/2 + 1; raft.raftRole(n.ID) != "non-voter" && left < need {
		reasons = append(reasons, fmt.Sprintf("quorum: %d of %d voters would be left and connected, and %d are needed to change anything", left, voters, need))
	}
	keepsQuorum := len(reasons) == 0
	for _, s := range sharesOnNode(v, n.ID) {
		if r := v.Replica(s.Active); r != nil && r.Node == n.ID && !(isClean && keepsQuorum && handover.CanHandOverAtStop(v, s, n.ID)) {
			reasons = append(reasons, fmt.Sprintf("%s %s/%s: is served by this node and %s", s.Ref().Kind, s.Project, s.Name, describeLossOfActive(v, s, n.ID, keepsQuorum)))
		}
		if copies, isNeeded := handover.CopiesWithoutNode(v, s.ID, n.ID); isNeeded {
			reasons = append(reasons, fmt.Sprintf("%s %s/%s: would have %d in sync, and %s need %s=%d", s.Ref().Kind, s.Project, s.Name, copies, s.ClientNoun(), cairn.SpecMinCopies, minCopiesOf(v, s.ID)))
		} else if handover.NeedsSpaceOfNode(v, s.ID, n.ID) {
			reasons = append(reasons, fmt.Sprintf("%s %s/%s: its writes would depend on a nearly full pool; free space there, or move that replica", s.Ref().Kind, s.Project, s.Name))
		}
	}
	return reasons
}

// describeLossOfActive returns what happens to a share when the node of its active replica stops.
// A failover interrupts clients too, so it is still a reason not to stop the node.
func describeLossOfActive(v *fsm.View, s *cairn.Share, node cairn.NodeID, keepsQuorum bool) string {
	const advice = "; to avoid that, drain the node first"
	t := v.Type(s.Type)
	standbys := policy.Candidates(v, s)
	_, lacksCopies := handover.CopiesWithoutNode(v, s.ID, node)
	switch {
	case len(standbys) == 0:
		return "would become unavailable, because it has no other replica"
	case !slices.ContainsFunc(standbys, func(c policy.Candidate) bool { return policy.CanFailOverTo(v, c) }):
		return "would become unavailable, because no other replica can take over (" + policy.Describe(standbys, "") + ")"
	case !keepsQuorum:
		return "would become unavailable, because a failover needs a quorum"
	case t.Failover != cairn.FailoverAuto:
		return "would become unavailable, because type " + t.Name + " has no automatic failover" + advice
	case lacksCopies:
		return "would lose no data, but its " + s.ClientNoun() + " would wait for another mirror; add a replica, or wait until all are in sync"
	case t.Replication != cairn.ReplicationSync:
		return "would fail over without its last writes" + advice
	case s.IsOnVolume && !hasFloatingAddress(v, s):
		return "would fail over, but has no service address, so its clients must mount it again; set a service address and mount it there first"
	case s.IsOnVolume:
		return "would fail over, while its clients wait" + advice
	}
	if hosts := hostsBoundToOneNode(v, s); len(hosts) > 0 {
		return fmt.Sprintf("would fail over, but has no service address, so host %s loses the disk if it connects to this node; set a service address and reconnect the host first", namelist.Join(hosts))
	}
	return "would fail over, while its hosts wait" + advice
}

// hostsBoundToOneNode returns the hosts of a volume that may not find its next primary.
func hostsBoundToOneNode(v *fsm.View, s *cairn.Share) []string {
	if v.ServiceAddress(s.ID).IsValid() || s.Protocol.Traits().Multipath {
		return nil
	}
	return v.ClientsNeedingAddress(s)
}
