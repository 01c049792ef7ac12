package cluster

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/consensus"
	"github.com/cairn-storage/cairn/cluster/identity"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// RegisterPeer registers the node-to-node service on the server that serves APIListener. The
// service authorizes its own callers.
func (n *Node) RegisterPeer(s *grpc.Server) {
	peerv1.RegisterPeerServiceServer(s, &peerServer{node: n})
}

// peerServer implements the node-to-node gRPC service.
type peerServer struct {
	peerv1.UnimplementedPeerServiceServer
	node *Node
}

// Caller returns the ID of the calling node, taken from the connection's certificate. It rejects a
// witness.
func Caller(ctx context.Context) (cairn.NodeID, error) {
	subject, err := callerSubject(ctx)
	if err != nil {
		return "", err
	}
	return subject.Node()
}

func callerSubject(ctx context.Context) (identity.Subject, error) {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return identity.Subject{}, fmt.Errorf("caller: is not known: %w", cairn.ErrUnauthenticated)
	}
	info, ok := p.AuthInfo.(credentials.TLSInfo)
	if !ok {
		return identity.Subject{}, fmt.Errorf("caller: has no certificate: %w", cairn.ErrUnauthenticated)
	}
	subject, err := identity.PeerOf(info.State)
	if err == nil {
		_, err = subject.Member()
	}
	return subject, err
}

// authorizeMember returns the calling node's ID, or an error if the caller is not a member.
func (s *peerServer) authorizeMember(ctx context.Context) (cairn.NodeID, error) {
	from, err := callerSubject(ctx)
	if err != nil {
		return "", err
	}
	return cairn.NodeID(from.Name), s.checkMembership(from)
}

// authorizeStorageNode is like authorizeMember for the calls that carry keys.
func (s *peerServer) authorizeStorageNode(ctx context.Context) error {
	if _, err := Caller(ctx); err != nil {
		return err
	}
	_, err := s.authorizeMember(ctx)
	return err
}

func (s *peerServer) checkMembership(from identity.Subject) error {
	if !s.node.isAdmittedMember(from) {
		return fmt.Errorf("node %s: is not a member of the cluster: %w", from.Name, cairn.ErrNotFound)
	}
	return nil
}

// Apply implements peerv1.PeerServiceServer.
func (s *peerServer) Apply(ctx context.Context, request *peerv1.ApplyRequest) (*peerv1.ApplyResponse, error) {
	id, err := s.authorizeMember(ctx)
	if err != nil {
		return nil, errorToStatus(err)
	}
	meta, command, err := s.node.authorizeCommand(id, request.GetCommand())
	if err != nil {
		return nil, errorToStatus(err)
	}
	// Respond as the state machine would, so that the sender continues with its other steps.
	if err := s.node.checkScheduledTime(id, meta, command); err != nil {
		return &peerv1.ApplyResponse{Refused: errorToPB(err)}, nil
	}
	result, err := s.node.engine.Apply(ctx, request.GetCommand())
	if errors.Is(err, consensus.ErrNotLeader) {
		err = s.node.notLeaderError()
	}
	response := &peerv1.ApplyResponse{
		Id: result.ID, Index: result.Index, Replayed: result.Replayed, Refused: errorToPB(result.Err), Undecided: errorToPB(err),
	}
	for _, refused := range result.Each {
		response.Each = append(response.Each, &peerv1.PartResult{Refused: errorToPB(refused)})
	}
	return response, nil
}

// ReadIndex implements peerv1.PeerServiceServer.
func (s *peerServer) ReadIndex(ctx context.Context, _ *peerv1.ReadIndexRequest) (*peerv1.ReadIndexResponse, error) {
	if _, err := s.authorizeMember(ctx); err != nil {
		return nil, errorToStatus(err)
	}
	s.node.engine.BroadcastCommitNow()
	index, err := s.node.engine.ReadIndex(ctx)
	if errors.Is(err, consensus.ErrNotLeader) {
		err = s.node.notLeaderError()
	}
	if err != nil {
		return nil, errorToStatus(err)
	}
	return &peerv1.ReadIndexResponse{Index: index}, nil
}

// Heartbeat implements peerv1.PeerServiceServer. It looks up the leader's term for every message,
// so that each response belongs to the term in which its request arrived.
func (s *peerServer) Heartbeat(stream grpc.BidiStreamingServer[peerv1.HeartbeatRequest, peerv1.HeartbeatResponse]) error {
	from, err := callerSubject(stream.Context())
	if err != nil {
		return errorToStatus(err)
	}
	for {
		request, err := stream.Recv()
		if err != nil {
			return err
		}
		t := s.node.term.Load()
		if t == nil {
			return errorToStatus(s.node.notLeaderError())
		}
		// Check every message: the sender may have been removed while it was paused.
		if err := s.checkMembership(from); err != nil {
			return errorToStatus(err)
		}
		response, err := t.handleHeartbeat(cairn.NodeID(from.Name), request)
		if err != nil {
			return errorToStatus(err)
		}
		if err := stream.Send(response); err != nil {
			return err
		}
	}
}

// Hello implements peerv1.PeerServiceServer. It also serves nodes that are not members yet, because
// a new node has no other way to find the leader.
func (s *peerServer) Hello(ctx context.Context, request *peerv1.HelloRequest) (*peerv1.HelloResponse, error) {
	from, err := callerSubject(ctx)
	if err == nil {
		err = s.node.checkHelloSender(ctx, from, request)
	}
	if err != nil {
		return nil, errorToStatus(err)
	}
	leader, address := s.node.Leader()
	index, term := s.node.engine.LastLog()
	return &peerv1.HelloResponse{
		NodeId: string(s.node.identity.Node), GossipAddress: s.node.gossip.Address(), LeaderId: string(leader), LeaderAddress: address,
		LastIndex: index, LastTerm: term, ProcessId: s.node.claim.processID,
	}, nil
}

// Announce implements peerv1.PeerServiceServer. The state machine decides whether the caller is, or
// may become, a member.
func (s *peerServer) Announce(ctx context.Context, request *peerv1.AnnounceRequest) (*peerv1.AnnounceResponse, error) {
	from, err := callerSubject(ctx)
	if err != nil {
		return nil, errorToStatus(err)
	}
	index, err := s.node.handleNodeRegistration(ctx, from, request)
	if errors.Is(err, consensus.ErrNotLeader) {
		err = s.node.notLeaderError()
	}
	if err != nil {
		return nil, errorToStatus(err)
	}
	return &peerv1.AnnounceResponse{Index: index}, nil
}

// Admit implements peerv1.PeerServiceServer.
func (s *peerServer) Admit(ctx context.Context, request *peerv1.AdmitRequest) (*peerv1.AdmitResponse, error) {
	if err := s.authorizeStorageNode(ctx); err != nil {
		return nil, errorToStatus(err)
	}
	response, err := s.node.admitJoiner(ctx, request.GetRequest())
	if err != nil {
		return nil, errorToStatus(err)
	}
	return &peerv1.AdmitResponse{Response: response}, nil
}

// RenewCertificate implements peerv1.PeerServiceServer.
func (s *peerServer) RenewCertificate(ctx context.Context, request *peerv1.RenewCertificateRequest) (*peerv1.RenewCertificateResponse, error) {
	from, err := callerSubject(ctx)
	if err == nil {
		err = s.checkMembership(from)
	}
	if err == nil && !s.node.engine.Leading() {
		err = s.node.notLeaderError() // Only the leader's membership list is certainly current.
	}
	if err != nil {
		return nil, errorToStatus(err)
	}
	der, err := s.node.signMember(request.GetCertificateRequest(), from)
	if err != nil {
		return nil, errorToStatus(err)
	}
	return &peerv1.RenewCertificateResponse{Certificate: der}, nil
}
