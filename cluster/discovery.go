package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"iter"
	"net"
	"slices"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/internal/tlsbatch"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// discoverPeers periodically finds the members that gossip does not know and joins them. It queries
// each member over the cluster port, because only the member knows its gossip address.
func (n *Node) discoverPeers() {
	if n.claim.voting.wait(n.life.ctx) {
		n.joinMissingPeers()
		runEvery(n.life.ctx, 10*n.config.Timing.Probe, n.joinMissingPeers)
	}
}

func (n *Node) joinMissingPeers() {
	gossiping := make(map[string]bool)
	for _, m := range n.gossip.Members() {
		gossiping[m.Address] = true
	}
	addresses := n.knownAddresses()
	// A node without a leader queries all members, because another machine may have replaced it.
	if leader, _ := n.Leader(); leader != "" {
		addresses = slices.DeleteFunc(addresses, func(address string) bool { return gossiping[address] })
	}
	for hello := range n.broadcastHello(n.life.ctx, addresses) {
		if err := n.gossip.Join(hello.GetGossipAddress()); err != nil {
			n.config.Logger.Debug("gossip: cannot join member", "node", hello.GetNodeId(), "error", err)
		}
	}
}

// broadcastHello sends Hello to all addresses concurrently and yields the responses as they arrive.
// It records each responding node's address as a dial hint.
func (n *Node) broadcastHello(ctx context.Context, addresses []string) iter.Seq[*peerv1.HelloResponse] {
	return func(yield func(*peerv1.HelloResponse) bool) {
		ctx, cancel := context.WithTimeout(ctx, n.config.Timing.connectTimeout())
		defer cancel()
		responses := make(chan *peerv1.HelloResponse, len(addresses))
		for _, address := range addresses {
			go func() {
				hello, err := n.sendHello(ctx, address)
				// A node that was declared lost must stop. Otherwise several lost nodes could form
				// a quorum and run beside the real cluster.
				if errors.Is(errorFromStatus(err), cairn.ErrDenied) {
					n.life.reportFatalError(n.removedError())
				}
				if err != nil {
					n.config.Logger.Debug("member does not respond", "address", address, "error", err)
					hello = nil
				} else {
					n.peers.addAddressHint(cairn.NodeID(hello.GetNodeId()), address)
				}
				responses <- hello
			}()
		}
		for range addresses {
			if hello := <-responses; hello != nil && !yield(hello) {
				return
			}
		}
	}
}

// knownAddresses returns the addresses of all other members, collected from the state, the Raft
// configuration, gossip, the join response and the seeds.
func (n *Node) knownAddresses() []string {
	var addresses []string
	seen := map[string]bool{n.config.Advertise: true, "": true}
	add := func(address string) {
		if !seen[address] {
			seen[address] = true
			addresses = append(addresses, address)
		}
	}
	for node := range n.View().Nodes() {
		add(node.Address)
	}
	for _, server := range n.engine.Servers() {
		_, hostPort := splitRaftAddress(server.Address)
		add(hostPort)
	}
	for _, m := range n.gossip.Members() {
		add(m.Address)
	}
	for _, address := range append(append([]string{}, n.identity.Peers...), n.config.Seeds...) {
		add(address)
	}
	return addresses
}

// sendHello sends Hello to the node at address, using this node's identity.
func (n *Node) sendHello(ctx context.Context, address string) (*peerv1.HelloResponse, error) {
	return exchangeHello(ctx, n.identity, n.config.Network.Dial, address, &peerv1.HelloRequest{Process: n.describeProcess()})
}

// sendHello sends Hello to the node at address, which must belong to this cluster.
func sendHello(ctx context.Context, id *Identity, dial Dial, address string) (*peerv1.HelloResponse, error) {
	return exchangeHello(ctx, id, dial, address, &peerv1.HelloRequest{})
}

func exchangeHello(ctx context.Context, id *Identity, dial Dial, address string, request *peerv1.HelloRequest) (*peerv1.HelloResponse, error) {
	conn, err := newClientConn(id, dial, address)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return peerv1.NewPeerServiceClient(conn).Hello(ctx, request)
}

// newClientConn returns a gRPC client for address that accepts any node of the cluster as server.
func newClientConn(id *Identity, dial Dial, address string) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+address,
		grpc.WithTransportCredentials(establishedTLS{}),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return dialTLS(ctx, dial, address, id.ClientConfig(identity.ProtocolGRPC, ""))
		}),
		grpc.WithDisableRetry())
}

// dialTLS connects to address and completes the TLS handshake. config verifies the peer.
func dialTLS(ctx context.Context, dial Dial, address string, config *tls.Config) (*tls.Conn, error) {
	conn, err := dial(ctx, address)
	if err != nil {
		return nil, err
	}
	if slices.Contains(config.NextProtos, identity.ProtocolMirror) || slices.Contains(config.NextProtos, identity.ProtocolStream) {
		conn = &tlsbatch.Conn{Conn: conn}
	}
	secure := tls.Client(conn, config)
	if err := secure.HandshakeContext(ctx); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return secure, nil
}
