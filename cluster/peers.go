package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/cluster/internal/reach"
)

const (
	dialTimeout = 2 * time.Second
	// tcpUserTimeout closes a connection whose data stays unacknowledged this long. An unplugged
	// peer never closes its connections, and TCP would otherwise wait for 15 minutes.
	tcpUserTimeout = 5 * time.Second
	// flowControlWindow is static, because gRPC would otherwise send a ping after each response to
	// tune it.
	flowControlWindow = 1 << 20
)

// peers holds one lazily created gRPC connection per other node.
type peers struct {
	identity         *Identity
	checkIncarnation func(identity.Subject) error
	addresses        func(cairn.NodeID) []string
	dialAddress      Dial
	router           *router
	timing           Timing

	mu     sync.Mutex
	conns  map[cairn.NodeID]*grpc.ClientConn
	hints  map[cairn.NodeID]string // addresses learned from peers; the replicated state may not have them yet
	closed bool
}

func newPeers(id *Identity, checkIncarnation func(identity.Subject) error, addresses func(cairn.NodeID) []string, dial Dial, timing Timing) *peers {
	return &peers{
		identity: id, checkIncarnation: checkIncarnation, addresses: addresses, dialAddress: dial, timing: timing,
		conns: make(map[cairn.NodeID]*grpc.ClientConn), hints: make(map[cairn.NodeID]string),
	}
}

// addAddressHint records an address that a member reported for a node. The address is tried last,
// and the handshake verifies the node's identity.
func (p *peers) addAddressHint(id cairn.NodeID, address string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.hints[id] = address
}

// sharedConn returns the cached connection to a node, creating it if necessary.
func (p *peers) sharedConn(id cairn.NodeID) (*grpc.ClientConn, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, fmt.Errorf("node: is being stopped: %w", cairn.ErrUnavailable)
	}
	if conn := p.conns[id]; conn != nil {
		return conn, nil
	}
	conn, err := p.newConn(id, reach.First, grpc.WithStaticStreamWindowSize(flowControlWindow), grpc.WithStaticConnWindowSize(flowControlWindow))
	if err != nil {
		return nil, err
	}
	p.conns[id] = conn
	return conn, nil
}

// newConn creates a connection to a node, with options appended to the defaults.
func (p *peers) newConn(id cairn.NodeID, preferred reach.Path, options ...grpc.DialOption) (*grpc.ClientConn, error) {
	conn, err := grpc.NewClient("passthrough:///"+string(id), append([]grpc.DialOption{
		grpc.WithTransportCredentials(establishedTLS{}),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return p.router.dial(ctx, id, identity.ProtocolGRPC, preferred)
		}),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: p.timing.Dial / 40, Multiplier: 1.6, Jitter: 0.2, MaxDelay: p.timing.Dial / 2},
			MinConnectTimeout: p.timing.connectTimeout(),
		}),
		// Never resend a request. The caller must determine whether the first attempt took effect.
		grpc.WithDisableRetry(),
	}, options...)...)
	if err != nil {
		return nil, fmt.Errorf("node %s: %w", id, err)
	}
	return conn, nil
}

// readyConn waits until the connection to a node is established. An error guarantees that nothing
// was sent.
func (p *peers) readyConn(ctx context.Context, id cairn.NodeID) (*grpc.ClientConn, error) {
	conn, err := p.sharedConn(id)
	if err != nil {
		return nil, err
	}
	conn.Connect()
	// Reconnect immediately, because a peer that was down may have just restarted.
	conn.ResetConnectBackoff()
	for failures := 0; ; {
		state := conn.GetState()
		switch state {
		case connectivity.Ready:
			return conn, nil
		case connectivity.Idle:
			conn.Connect()
		case connectivity.TransientFailure:
			failures++
		}
		// Tolerate one failure, because it may stem from an earlier connection attempt.
		if failures > 1 || state == connectivity.Shutdown || !conn.WaitForStateChange(ctx, state) {
			return nil, fmt.Errorf("node %s: does not answer at %s: %w", id, strings.Join(p.candidateAddresses(id), ", "), cairn.ErrUnavailable)
		}
	}
}

func (p *peers) candidateAddresses(id cairn.NodeID) []string {
	addresses := p.addresses(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	if hint := p.hints[id]; hint != "" && !slices.Contains(addresses, hint) {
		addresses = append(addresses, hint)
	}
	return addresses
}

// dialAny connects to the first candidate address at which the node's certificate verifies, and returns
// it. An old address may now belong to another node, or may drop packets, which is slow to detect. The
// attempts therefore run concurrently, with staggered starts.
func (p *peers) dialAny(ctx context.Context, id cairn.NodeID, protocol string, candidates []string) (*tls.Conn, string, error) {
	config := p.identity.ClientConfig(protocol, id)
	// Small TLS records would split a large probe into small frames.
	config.DynamicRecordSizingDisabled = protocol == identity.ProtocolProbe || protocol == identity.ProtocolPath || protocol == identity.ProtocolStream
	verify := config.VerifyConnection
	config.VerifyConnection = func(state tls.ConnectionState) error {
		if err := verify(state); err != nil {
			return err
		}
		peer, err := identity.PeerOf(state)
		if err != nil {
			return err
		}
		return p.checkIncarnation(peer)
	}
	if len(candidates) == 1 {
		conn, err := dialTLS(ctx, p.dialAddress, candidates[0], config)
		return conn, candidates[0], err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // Cancel the attempts that are still running.
	type attempt struct {
		conn    *tls.Conn
		address string
		err     error
	}
	attempts, running := make(chan attempt), 0
	defer func() {
		go func(left int) {
			for range left {
				if late := <-attempts; late.err == nil {
					// Close a connection that succeeded too late to be used.
					_ = late.conn.Close()
				}
			}
		}(running)
	}()
	failed := []error{fmt.Errorf("node %s: does not answer at any address", id)}
	for len(candidates) > 0 || running > 0 {
		var next <-chan time.Time
		if len(candidates) > 0 {
			address := candidates[0]
			candidates = candidates[1:]
			running++
			go func() {
				conn, err := dialTLS(ctx, p.dialAddress, address, config)
				attempts <- attempt{conn, address, err}
			}()
			next = time.After(p.timing.Dial / 16)
		}
		select {
		case done := <-attempts:
			running--
			if done.err == nil {
				return done.conn, done.address, nil
			}
			failed = append(failed, done.err)
		case <-next:
		}
	}
	return nil, "", errors.Join(failed...)
}

// dialTCP implements Dial on the host's network.
func dialTCP(ctx context.Context, address string) (net.Conn, error) {
	d := net.Dialer{
		Timeout: dialTimeout,
		Control: func(_, _ string, raw syscall.RawConn) error {
			var failed error
			err := raw.Control(func(fd uintptr) {
				failed = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(tcpUserTimeout.Milliseconds()))
			})
			return errors.Join(err, failed)
		},
	}
	return d.DialContext(ctx, "tcp", address)
}

// closeConn closes the connection to a node that is no longer a member.
func (p *peers) closeConn(id cairn.NodeID) {
	p.mu.Lock()
	conn := p.conns[id]
	delete(p.conns, id)
	p.mu.Unlock()
	if conn != nil {
		_ = conn.Close() // Close fails only if the connection is already closed.
	}
}

func (p *peers) close() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	var failed []error
	for _, conn := range p.conns {
		failed = append(failed, conn.Close())
	}
	return errors.Join(failed...)
}
