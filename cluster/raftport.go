package cluster

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/cluster/internal/movable"
	"github.com/cairn-storage/cairn/cluster/internal/reach"
)

// raftAddress returns a node's address in Raft's configuration, "<node ID>@<host:port>". The ID
// tells the dialer which certificate to expect.
func raftAddress(id cairn.NodeID, address string) raft.ServerAddress {
	return raft.ServerAddress(string(id) + "@" + address)
}

func splitRaftAddress(address raft.ServerAddress) (cairn.NodeID, string) {
	id, hostPort, _ := strings.Cut(string(address), "@")
	return cairn.NodeID(id), hostPort
}

// raftPort passes members' incoming Raft connections to the stream layer of the current Raft
// instance. Its goroutine exits when the listener is closed.
type raftPort struct {
	node     *Node
	listener net.Listener

	mu      sync.Mutex
	current *streamLayer
	done    chan struct{}
}

func newRaftPort(n *Node, listener net.Listener) *raftPort {
	p := &raftPort{node: n, listener: listener, done: make(chan struct{})}
	go p.acceptConnections()
	return p
}

func (p *raftPort) acceptConnections() {
	defer close(p.done)
	if !p.node.claim.voting.wait(p.node.life.ctx) {
		return
	}
	for {
		conn, err := p.listener.Accept()
		if err != nil {
			return // The listener was closed.
		}
		p.mu.Lock()
		current := p.current
		p.mu.Unlock()
		peer, err := identity.PeerOf(conn.(movable.Link).ConnectionState())
		if err != nil || current == nil || !p.node.isAdmittedMember(peer) || !current.deliverConn(peer, conn) {
			// Drop the connection. A legitimate member will dial again.
			_ = conn.Close()
		}
	}
}

// newStreamLayer creates the stream layer for a new Raft instance and routes incoming connections
// to it.
func (p *raftPort) newStreamLayer() raft.StreamLayer {
	s := &streamLayer{
		node: p.node, self: netAddress(raftAddress(p.node.identity.Node, p.node.config.Advertise)),
		incoming: make(chan net.Conn), closed: make(chan struct{}), conns: make(map[net.Conn]identity.Subject),
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.current = s
	return s
}

// disconnectNonMembers closes the connections of nodes that are no longer members.
func (p *raftPort) disconnectNonMembers() {
	p.mu.Lock()
	current := p.current
	p.mu.Unlock()
	if current != nil {
		current.closeConnsUnless(p.node.isAdmittedMember)
	}
}

func (p *raftPort) close() {
	_ = p.listener.Close() // Closing a mux listener never fails.
	<-p.done
}

// streamLayer implements raft.StreamLayer for one Raft instance.
type streamLayer struct {
	node     *Node
	self     netAddress
	incoming chan net.Conn

	mu     sync.Mutex
	closed chan struct{}
	conns  map[net.Conn]identity.Subject
}

// deliverConn passes an accepted connection to Raft. It reports false if the layer is closed.
func (s *streamLayer) deliverConn(from identity.Subject, conn net.Conn) bool {
	select {
	case s.incoming <- s.trackConn(from, conn):
		return true
	case <-s.closed:
		return false
	}
}

func (s *streamLayer) trackConn(peer identity.Subject, conn net.Conn) net.Conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.conns[conn] = peer
	return &trackedConn{Conn: conn, layer: s}
}

// trackedConn removes itself from its stream layer when Raft closes it.
type trackedConn struct {
	net.Conn
	layer *streamLayer
}

// Close implements net.Conn.
func (c *trackedConn) Close() error {
	c.layer.mu.Lock()
	delete(c.layer.conns, c.Conn)
	c.layer.mu.Unlock()
	return c.Conn.Close()
}

func (s *streamLayer) closeConnsUnless(keep func(identity.Subject) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for conn, from := range s.conns {
		if !keep(from) {
			// Raft notices the closed connection on its next read.
			_ = conn.Close()
			delete(s.conns, conn)
		}
	}
}

// Accept implements net.Listener.
func (s *streamLayer) Accept() (net.Conn, error) {
	select {
	case conn := <-s.incoming:
		return conn, nil
	case <-s.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener. The shared port stays open.
func (s *streamLayer) Close() error {
	s.mu.Lock()
	select {
	case <-s.closed:
	default:
		close(s.closed)
	}
	s.mu.Unlock()
	s.closeConnsUnless(func(identity.Subject) bool { return false })
	return nil
}

// Addr implements net.Listener.
func (s *streamLayer) Addr() net.Addr { return s.self }

// Dial implements raft.StreamLayer.
func (s *streamLayer) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(s.node.life.ctx, timeout)
	defer cancel()
	// This also waits for Open, because Raft contacts peers before Open returns.
	if !s.node.claim.voting.wait(ctx) {
		return nil, ctx.Err()
	}
	// The node may have moved since the configuration was written, so dial it by ID. Its
	// certificate proves its identity.
	id, _ := splitRaftAddress(address)
	conn, err := s.node.router.dial(ctx, id, identity.ProtocolRaft, reach.First)
	if err != nil {
		return nil, err
	}
	peer, err := identity.PeerOf(conn.ConnectionState())
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	// Raft reuses connections, and must not reach a machine that was replaced meanwhile.
	return s.trackConn(peer, conn), nil
}

// netAddress is a net.Addr that holds a Raft server address.
type netAddress string

// Network implements net.Addr.
func (netAddress) Network() string { return "raft" }

// String implements net.Addr.
func (a netAddress) String() string { return string(a) }
