package cluster

import (
	"cmp"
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

// Limits for unauthenticated join clients: small messages, few concurrent streams and no idle
// connections.
const (
	joinMessageLimit = 16 << 10
	joinWindow       = 64 << 10
	joinStreams      = 4
	joinIdle         = 30 * time.Second
)

// newJoinServer returns the gRPC server for machines that have no certificate yet.
func newJoinServer(n *Node) *grpc.Server {
	server := grpc.NewServer(
		grpc.Creds(establishedTLS{}),
		grpc.MaxRecvMsgSize(joinMessageLimit),
		grpc.MaxHeaderListSize(joinMessageLimit),
		grpc.StaticStreamWindowSize(joinWindow), grpc.StaticConnWindowSize(joinWindow),
		grpc.MaxConcurrentStreams(joinStreams),
		grpc.ConnectionTimeout(n.config.Timing.connectTimeout()),
		grpc.KeepaliveParams(keepaliveParams(joinIdle)),
	)
	peerv1.RegisterJoinServiceServer(server, &joinServer{node: n})
	return server
}

type joinServer struct {
	peerv1.UnimplementedJoinServiceServer
	node *Node
}

// Join implements peerv1.JoinServiceServer. Any member accepts the request and passes it to the
// leader.
func (s *joinServer) Join(ctx context.Context, request *peerv1.JoinRequest) (*peerv1.JoinResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, s.node.config.Timing.Call)
	defer cancel()
	var response *peerv1.JoinResponse
	err := s.node.callLeaderWithRetry(ctx, func(leader cairn.NodeID) (err error) {
		if leader == s.node.identity.Node {
			response, err = s.node.admitJoiner(ctx, request)
			return err
		}
		conn, err := s.node.peers.readyConn(ctx, leader)
		if err != nil {
			return err
		}
		// Retrying is safe, because a join request with the same public key gets the same response.
		admitted, err := peerv1.NewPeerServiceClient(conn).Admit(ctx, &peerv1.AdmitRequest{Request: request})
		response = admitted.GetResponse()
		return errorFromStatus(err)
	})
	if err != nil {
		return nil, errorToStatus(err)
	}
	return response, nil
}

// admitJoiner consumes the token and signs the joining machine's key, on the leader. The token is
// consumed through the Raft log, so exactly one of two racing machines wins. A rejection is
// returned in the response; an error means that nothing was decided.
func (n *Node) admitJoiner(ctx context.Context, request *peerv1.JoinRequest) (response *peerv1.JoinResponse, _ error) {
	defer func() {
		if response != nil {
			response.SupportsWitness = true
		}
	}()
	if n.identity.IsWitness {
		return nil, n.notLeaderError()
	}
	csr, isWitness := request.GetCertificateRequest(), len(request.GetWitnessCertificateRequest()) > 0
	if isWitness {
		csr = request.GetWitnessCertificateRequest()
	}
	if err := n.checkClockSkew(request.GetWallTime()); err != nil {
		return &peerv1.JoinResponse{Refused: errorToPB(err)}, nil
	}
	if err := n.checkJoinerVersion(request.GetCommandVersion()); err != nil {
		return &peerv1.JoinResponse{Refused: errorToPB(err)}, nil
	}
	keyHash, err := identity.KeyHash(csr)
	if err != nil {
		return &peerv1.JoinResponse{Refused: errorToPB(err)}, nil
	}
	consume := &fsm.ConsumeJoinToken{
		ID: cairn.TokenID(request.GetTokenId()), SecretHash: identity.SecretHash(request.GetSecret()), KeyHash: keyHash,
		Name: request.GetName(), IsWitness: isWitness,
	}
	// Validate the token with a dry run first, so that a client without a valid token cannot cause
	// a write to every node's log.
	if _, err := n.ReadView(ctx); err != nil {
		return nil, err
	}
	if result := n.machine.DryRun(n.internalCommandMeta(), consume); errors.Is(result.Err, cairn.ErrNotFound) || errors.Is(result.Err, cairn.ErrDenied) {
		return &peerv1.JoinResponse{Refused: errorToPB(result.Err)}, nil
	}
	if n.View().ClusterLock().RequestedAt != 0 && !request.GetCanLock() {
		token := n.View().Token(consume.ID)
		return &peerv1.JoinResponse{Refused: errorToPB(identity.ErrNoUnlockCommand), NeedsLock: token != nil && len(token.UsedBy) == 0}, nil
	}
	// The joining machine chooses the fields, and an older node would stop at one that it does not know.
	if err := cmp.Or(n.checkNodesKnow(consume), n.checkWitnessCanJoin(ctx, consume)); err != nil {
		return &peerv1.JoinResponse{Refused: errorToPB(err)}, nil
	}
	command := fsm.Encode(n.internalCommandMeta(), consume)
	if token := n.View().Token(cairn.TokenID(request.GetTokenId())); token != nil && token.Rejoin && len(token.UsedBy) == 0 {
		if err := n.ensureRemovedFromRaft(ctx, token.Node); err != nil {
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
		return &peerv1.JoinResponse{Refused: errorToPB(result.Err)}, nil
	}
	n.config.Logger.Info("node: joins", "node", result.ID)
	return n.newJoinResponse(cairn.NodeID(result.ID), csr, isWitness)
}

// ensureRemovedFromRaft returns an error unless a Raft configuration without the node is committed.
// A node that rejoins with an empty log has forgotten its acknowledgements and votes, so it must
// not be a voter.
func (n *Node) ensureRemovedFromRaft(ctx context.Context, node cairn.NodeID) error {
	term := n.engine.Raft().CurrentTerm()
	if !n.isInRaftConfig(node) {
		if err := n.engine.BeginTerm(ctx); err != nil {
			return err
		}
		// BeginTerm committed a barrier entry. If the term is unchanged, the earlier configuration
		// without the node is committed too.
		if n.engine.Raft().CurrentTerm() == term {
			return nil
		}
	}
	return fmt.Errorf("node %s: is still being removed from Raft's configuration; try again: %w", n.nodeName(node), cairn.ErrUnavailable)
}

// checkJoinerVersion rejects a joining machine whose command version is too old to read the state.
// The token remains valid.
func (n *Node) checkJoinerVersion(joiner uint32) error {
	if needed := n.View().CommandVersion(); max(joiner, fsm.FirstVersion) < needed {
		return fmt.Errorf("this machine has an older version of Cairn than the cluster; install the version of the other nodes: %w", cairn.ErrUpgrade)
	}
	return nil
}

// newJoinResponse signs the node's certificate and returns it with the cluster's keys and the
// node's former pools. A witness gets only the key of gossip.
func (n *Node) newJoinResponse(node cairn.NodeID, csr []byte, isWitness bool) (*peerv1.JoinResponse, error) {
	now, view := n.config.Now(), n.View()
	subject := memberSubject(node, isWitness)
	if row := view.Node(node); row != nil {
		subject.Incarnation = row.Incarnation
	}
	der, err := n.signMember(csr, subject)
	if err != nil {
		return nil, err
	}
	pools := fsm.Encode(n.internalCommandMeta(), &fsm.RegisterPools{Node: node, Pools: formerPools(view, node)})
	certPEM, keyPEM, err := n.identity.EncodeAuthorities()
	if err != nil {
		return nil, err
	}
	cluster := view.Cluster()
	if cluster == nil {
		return nil, fmt.Errorf("cluster: is not initialised yet: %w", cairn.ErrUnavailable)
	}
	response := &peerv1.JoinResponse{
		Certificate: der, AuthorityCertificatePem: certPEM, GossipKey: n.identity.GossipKey, Patience: uint32(n.identity.Patience),
		Cluster: &peerv1.ClusterInfo{
			Id: string(cluster.ID), Name: cluster.Name, CaFingerprint: cluster.CAFingerprint, CreatedAt: cluster.CreatedAt,
		},
		PeerAddresses: n.memberAddresses(), WallTime: now.UnixNano(), RegisterPools: pools,
		RecoveryPublic: cluster.Lock.Recovery.Public, RecoverySealed: cluster.Lock.Recovery.Sealed,
	}
	if !isWitness {
		response.AuthorityKeyPem, response.ClusterKey = keyPEM, n.identity.ClusterKey
	}
	return response, nil
}

// memberAddresses returns the cluster addresses of all storage nodes, starting with this node's.
func (n *Node) memberAddresses() []string {
	addresses := []string{n.config.Advertise}
	for node := range n.View().StorageNodes() {
		if node.ID != n.identity.Node {
			addresses = append(addresses, node.Address)
		}
	}
	return addresses
}
