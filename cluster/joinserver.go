package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// Strangers get little: one kind of small message, few at a time, and no connection that lies idle.
const (
	joinMessageLimit = 16 << 10
	joinWindow       = 64 << 10
	joinStreams      = 4
	joinIdle         = 30 * time.Second
)

// newJoinServer serves machines that have no certificate yet.
func newJoinServer(n *Node) *grpc.Server {
	server := grpc.NewServer(
		grpc.Creds(handshaken{}),
		grpc.MaxRecvMsgSize(joinMessageLimit),
		grpc.MaxHeaderListSize(joinMessageLimit),
		grpc.StaticStreamWindowSize(joinWindow), grpc.StaticConnWindowSize(joinWindow),
		grpc.MaxConcurrentStreams(joinStreams),
		grpc.ConnectionTimeout(n.config.Timing.Dial),
		grpc.KeepaliveParams(keepaliveFor(joinIdle)),
	)
	peerv1.RegisterJoinServiceServer(server, &joinServer{node: n})
	return server
}

type joinServer struct {
	peerv1.UnimplementedJoinServiceServer
	node *Node
}

// Join implements peerv1.JoinServiceServer. Any member answers; the leader decides.
func (s *joinServer) Join(ctx context.Context, request *peerv1.JoinRequest) (*peerv1.JoinResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, s.node.config.Timing.Call)
	defer cancel()
	var response *peerv1.JoinResponse
	err := s.node.atLeader(ctx, func(leader cairn.NodeID) (err error) {
		if leader == s.node.identity.Node {
			response, err = s.node.admitHere(ctx, request)
			return err
		}
		conn, err := s.node.peers.ready(ctx, leader)
		if err != nil {
			return err
		}
		// Asking again is harmless: the same key gets the same answer.
		answer, err := peerv1.NewPeerServiceClient(conn).Admit(ctx, &peerv1.AdmitRequest{Request: request})
		response = answer.GetResponse()
		return fromStatus(err)
	})
	if err != nil {
		return nil, toStatus(err)
	}
	return response, nil
}

// admitHere consumes the token and signs the joiner's key. The token is consumed by the log: of two machines exactly one
// wins, whichever leader they ask. What is refused is an answer; an error means that nothing was decided.
func (n *Node) admitHere(ctx context.Context, request *peerv1.JoinRequest) (*peerv1.JoinResponse, error) {
	if err := n.checkClock(request.GetWallTime()); err != nil {
		return &peerv1.JoinResponse{Refused: failure(err)}, nil
	}
	if err := n.checkVersion(request.GetCommandVersion()); err != nil {
		return &peerv1.JoinResponse{Refused: failure(err)}, nil
	}
	keyHash, err := identity.KeyHash(request.GetCertificateRequest())
	if err != nil {
		return &peerv1.JoinResponse{Refused: failure(err)}, nil
	}
	consume := &fsm.ConsumeJoinToken{
		ID: cairn.TokenID(request.GetTokenId()), SecretHash: identity.SecretHash(request.GetSecret()), KeyHash: keyHash,
	}
	// A client without a valid token must not cause a write to every node's log.
	if _, err := n.ReadView(ctx); err != nil {
		return nil, err
	}
	if result := n.machine.DryRun(n.meta(), consume); errors.Is(result.Err, cairn.ErrNotFound) || errors.Is(result.Err, cairn.ErrDenied) {
		return &peerv1.JoinResponse{Refused: failure(result.Err)}, nil
	}
	command := fsm.Encode(n.meta(), consume)
	if token := n.View().Token(cairn.TokenID(request.GetTokenId())); token != nil && token.Rejoin && len(token.UsedBy) == 0 {
		if err := n.outOfRaft(ctx, token.Node); err != nil {
			return nil, err
		}
	}
	// failpoint: admitting
	result, err := n.engine.Apply(ctx, command)
	// failpoint: admitted
	if err != nil {
		return nil, err
	}
	if result.Err != nil {
		return &peerv1.JoinResponse{Refused: failure(result.Err)}, nil
	}
	n.config.Logger.Info("node: joins", "node", result.ID)
	return n.grant(cairn.NodeID(result.ID), request.GetCertificateRequest())
}

// outOfRaft makes sure that a node has no vote before it comes back with an empty log, having forgotten what it acknowledged and whom it voted for:
// Raft's configuration without it is committed.
func (n *Node) outOfRaft(ctx context.Context, node cairn.NodeID) error {
	term := n.engine.Raft().CurrentTerm()
	if !n.inRaft(node) {
		if err := n.engine.Begin(ctx); err != nil {
			return err
		}
		if n.engine.Raft().CurrentTerm() == term { // so what was in the log before is committed, too
			return nil
		}
	}
	return fmt.Errorf("node %s: is still being taken out of Raft's configuration; try again: %w", n.nameOf(node), cairn.ErrUnavailable)
}

// checkVersion refuses a machine that could not read the state. The token stays good.
func (n *Node) checkVersion(joiner uint32) error {
	if needed := n.View().CommandVersion(); max(joiner, fsm.FirstVersion) < needed {
		return fmt.Errorf("this machine has an older version of Cairn than the cluster; install the version of the other nodes: %w", cairn.ErrUpgrade)
	}
	return nil
}

func (n *Node) grant(node cairn.NodeID, csr []byte) (*peerv1.JoinResponse, error) {
	now, view := n.config.Now(), n.View()
	var incarnation int64
	if row := view.Node(node); row != nil {
		incarnation = row.Incarnation
	}
	der, err := n.identity.Issuer().SignNode(csr, node, incarnation, now)
	if err != nil {
		return nil, err
	}
	had := &fsm.RegisterPools{Node: node}
	for pool := range view.PoolsOf(node) {
		had.Pools = append(had.Pools, *pool)
	}
	pools := fsm.Encode(n.meta(), had)
	certPEM, keyPEM, err := n.identity.EncodeAuthorities()
	if err != nil {
		return nil, err
	}
	cluster := view.Cluster()
	if cluster == nil {
		return nil, fmt.Errorf("cluster: is not initialised yet: %w", cairn.ErrUnavailable)
	}
	return &peerv1.JoinResponse{
		Certificate: der, AuthorityCertificatePem: certPEM, AuthorityKeyPem: keyPEM,
		GossipKey: n.identity.GossipKey, ClusterKey: n.identity.ClusterKey, Patience: uint32(n.identity.Patience),
		Cluster: &peerv1.ClusterInfo{
			Id: string(cluster.ID), Name: cluster.Name, CaFingerprint: cluster.CAFingerprint, CreatedAt: cluster.CreatedAt,
		},
		PeerAddresses: n.memberAddresses(), WallTime: now.UnixNano(), RegisterPools: pools,
	}, nil
}

// memberAddresses are the cluster addresses of all nodes, this one first.
func (n *Node) memberAddresses() []string {
	addresses := []string{n.config.Advertise}
	for node := range n.View().Nodes() {
		if node.ID != n.identity.Node {
			addresses = append(addresses, node.Address)
		}
	}
	return addresses
}
