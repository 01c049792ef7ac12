package cluster

import (
	"context"
	"crypto/tls"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/cluster/internal/movable"
	"github.com/cairn-storage/cairn/cluster/internal/reach"
	"github.com/cairn-storage/cairn/internal/socket"
)

// peersPerInterval is the number of peers whose paths a node probes at the full rate. With more, it
// probes each less often.
const peersPerInterval = 8

// streamProtocols returns what a movable stream can carry, by its service number.
func streamProtocols() []string {
	return []string{identity.ProtocolGRPC, identity.ProtocolRaft, identity.ProtocolMirror, identity.ProtocolProbe}
}

// router chooses the path of each connection that this node dials, and moves the connection when the
// choice changes. Replication prefers the second network. All else prefers the first, so that it
// does not queue behind replication.
type router struct {
	node    *Node
	network atomic.Pointer[secondNetwork]
	prober  *reach.PathProber
	streams movable.Streams
	buffers sync.Pool // of batchingConn
	changed chan struct{}
	// mirrorThreads is for the streams that this node has accepted.
	mirrorThreads socket.Threads

	mu     sync.Mutex
	routes map[*route]bool
}

// route is an open connection that this node has dialed.
type route struct {
	peer      cairn.NodeID
	preferred reach.Path
	// A connection that was dialed without a second network is plain, and cannot move.
	plain  net.Conn
	stream *movable.Dialed

	// The router's mutex guards these fields.
	via      netip.AddrPort // the address in the second network; not valid on the first
	isMoving bool
	retryAt  time.Time
}

func newRouter(n *Node) *router {
	ttl := n.config.Timing.Lease.TTL
	r := &router{node: n, streams: movable.Streams{Timeout: ttl}, changed: make(chan struct{}, 1), routes: make(map[*route]bool)}
	r.prober = &reach.PathProber{
		Clock: n.config.Clock, Timeout: ttl, Timing: reach.PathTiming{Broken: 2 * ttl, Hold: 60 * ttl}, Changed: r.wake,
		Interval: func() time.Duration {
			return ttl / 20 * time.Duration(max(len(r.network.Load().Peers), peersPerInterval)) / peersPerInterval
		},
		Dial: func(ctx context.Context, id cairn.NodeID, path reach.Path) (net.Conn, error) {
			conn, _, err := n.peers.dialAny(ctx, id, identity.ProtocolPath, r.addressesOn(id, path))
			if err != nil {
				return nil, err
			}
			return abortingConn{conn}, nil
		},
	}
	return r
}

func (r *router) wake() {
	select {
	case r.changed <- struct{}{}:
	default:
	}
}

func (r *router) addressesOn(id cairn.NodeID, path reach.Path) []string {
	if path == reach.First {
		return r.node.peers.candidateAddresses(id)
	}
	if address := r.network.Load().Peers[id]; address.IsValid() {
		return []string{address.String()}
	}
	return nil
}

// dial connects to a node, on the better path if that responds.
func (r *router) dial(ctx context.Context, id cairn.NodeID, protocol string, preferred reach.Path) (movable.Link, error) {
	to, second := &route{peer: id, preferred: preferred}, r.network.Load().Peers[id]
	if !second.IsValid() {
		return r.dialPlain(ctx, to, protocol)
	}
	path := r.prober.Paths(id).Choose(preferred)
	conn, address, err := r.node.peers.dialAny(ctx, id, identity.ProtocolStream, slices.Concat(r.addressesOn(id, path), r.addressesOn(id, path.Other())))
	if err != nil {
		return nil, err
	}
	if address == second.String() {
		to.via = second
	}
	to.stream, err = r.streams.Open(r.newLink(conn), uint8(slices.Index(streamProtocols(), protocol)), func() { r.forget(to) })
	if err != nil {
		return nil, err
	}
	r.remember(to)
	return to.stream, nil
}

func (r *router) dialPlain(ctx context.Context, to *route, protocol string) (movable.Link, error) {
	conn, _, err := r.node.peers.dialAny(ctx, to.peer, protocol, r.addressesOn(to.peer, reach.First))
	if err != nil {
		return nil, err
	}
	plain := &plainConn{conn, func() { r.forget(to) }}
	switch protocol {
	case identity.ProtocolMirror:
		plain.Link = r.newLink(conn)
	case identity.ProtocolProbe:
		plain.Link = abortingConn{conn}
	}
	to.plain = conn.NetConn()
	r.remember(to)
	return plain, nil
}

func (r *router) newLink(conn *tls.Conn) movable.Link {
	return batchingConn{abortingConn{conn}, &r.buffers}
}

// plainConn tells the router when it is closed.
type plainConn struct {
	movable.Link
	onClose func()
}

func (c *plainConn) Close() error {
	c.onClose()
	return c.Link.Close()
}

func (r *router) remember(to *route) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.routes[to] = true
}

func (r *router) forget(to *route) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.routes, to)
}

// run probes the paths and steers the connections until the node stops.
func (r *router) run() {
	life := &r.node.life
	probing := make(map[cairn.NodeID]func())
	for {
		peers := r.network.Load().Peers
		for id, stop := range probing {
			if !peers[id].IsValid() {
				stop()
				delete(probing, id)
			}
		}
		for _, id := range slices.Sorted(maps.Keys(peers)) {
			if probing[id] == nil {
				ctx, cancel := context.WithCancel(life.ctx)
				done := make(chan struct{})
				probing[id] = func() { cancel(); <-done }
				life.running.Go(func() { defer close(done); r.prober.Probe(ctx, id) })
			}
		}
		r.steer(peers)
		select {
		case <-r.changed:
		case <-time.After(r.node.config.Timing.Lease.TTL / 2):
		case <-life.ctx.Done():
			return
		}
	}
}

// steer starts the moves that are due. It closes a plain connection once the second network has
// worked, so that its user dials a movable one.
func (r *router) steer(peers map[cairn.NodeID]netip.AddrPort) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for to := range r.routes {
		paths, path, via := r.prober.Paths(to.peer), reach.First, netip.AddrPort{}
		if peers[to.peer].IsValid() {
			if path = paths.Choose(to.preferred); !paths[path].HasWorked {
				continue
			}
		}
		if path == reach.Second {
			via = peers[to.peer]
		}
		switch {
		case to.plain != nil && paths[reach.Second].HasWorked:
			_ = to.plain.Close() // Its user sees the error.
			delete(r.routes, to)
		case to.stream != nil && to.via != via && !to.isMoving && !time.Now().Before(to.retryAt):
			to.isMoving = true
			r.node.life.running.Go(func() { r.move(to, path, via) })
		}
	}
}

func (r *router) move(to *route, path reach.Path, via netip.AddrPort) {
	n := r.node
	ctx, cancel := context.WithTimeout(n.life.ctx, n.config.Timing.Dial)
	defer cancel()
	conn, _, err := n.peers.dialAny(ctx, to.peer, identity.ProtocolStream, r.addressesOn(to.peer, path))
	if err == nil {
		err = to.stream.Move(r.newLink(conn))
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if to.isMoving = false; err == nil {
		to.via = via
		return
	}
	to.retryAt = time.Now().Add(n.config.Timing.Heartbeat)
	n.config.Logger.Debug("node: cannot move a connection to the other network", "peer", n.nodeName(to.peer), "error", err)
}

// acceptStream passes a new stream to the listener of its protocol, or continues a stream on conn.
func (r *router) acceptStream(conn movable.Link, from identity.Subject) {
	stream, service, err := r.streams.Accept(conn, from.Name)
	switch protocols := streamProtocols(); {
	case err != nil:
		r.node.config.Logger.Debug("node: rejected a stream", "peer", r.node.nodeName(cairn.NodeID(from.Name)), "error", err)
	case stream != nil && (int(service) >= len(protocols) || !r.node.port.Deliver(protocols[service], stream)):
		_ = stream.Close() // The peer will dial again.
	}
}

// serveNodes passes the connections of a protocol to handle, concurrently, until the node stops.
// handle must close them.
func (n *Node) serveNodes(protocol string, handle func(movable.Link, identity.Subject)) {
	listener := n.port.Listener(protocol)
	context.AfterFunc(n.life.ctx, func() { _ = listener.Close() })
	for {
		accepted, err := listener.Accept()
		if err != nil {
			return // The listener was closed.
		}
		conn := withoutClosingAlert(accepted)
		if peer, err := identity.PeerOf(conn.ConnectionState()); err == nil {
			n.life.running.Go(func() { handle(conn, peer) })
		} else {
			_ = conn.Close() // The handshake admits only nodes, so this is no peer.
		}
	}
}

// runSecondNetwork serves and steers the connections of both networks until the node stops. The
// protocol in a stream checks the peer's membership, as on a plain connection.
func (n *Node) runSecondNetwork() {
	n.life.running.Go(func() { n.serveNodes(identity.ProtocolStream, n.router.acceptStream) })
	n.life.running.Go(func() {
		n.serveNodes(identity.ProtocolPath, func(conn movable.Link, from identity.Subject) {
			if n.isAdmittedMember(from) {
				n.router.prober.Serve(n.life.ctx, conn)
			}
			_ = conn.Close() // A legitimate member will dial again.
		})
	})
	n.router.run()
}

// pathFaults returns the paths that this node avoids.
func (r *router) pathFaults() (faults []cairn.PathFault) {
	for id := range r.network.Load().Peers {
		for path, state := range r.prober.Paths(id) {
			if state.IsFaulty {
				faults = append(faults, cairn.PathFault{Peer: id, IsSecond: reach.Path(path) == reach.Second, IsBroken: state.IsBroken})
			}
		}
	}
	return faults
}
