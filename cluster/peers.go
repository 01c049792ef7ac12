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
)

const (
	dialTimeout = 2 * time.Second
	// silenceLimit ends a connection whose data nobody has acknowledged for so long: a peer that was unplugged closes
	// nothing, and TCP by itself would wait for a quarter of an hour.
	silenceLimit = 5 * time.Second
	// window is fixed for calls, or gRPC would send a ping after each answer to find the best size.
	window = 1 << 20
)

// peers holds the connections to other nodes, one each, made when first used.
type peers struct {
	identity  *Identity
	gaveUp    func(identity.Subject) error
	addresses func(cairn.NodeID) []string
	reach     Dial
	patience  time.Duration // Timing.Dial

	mu     sync.Mutex
	conns  map[cairn.NodeID]*grpc.ClientConn
	hints  map[cairn.NodeID]string // where a node said it was, before the state said so
	closed bool
}

func newPeers(id *Identity, gaveUp func(identity.Subject) error, addresses func(cairn.NodeID) []string, reach Dial, patience time.Duration) *peers {
	return &peers{
		identity: id, gaveUp: gaveUp, addresses: addresses, reach: reach, patience: patience,
		conns: make(map[cairn.NodeID]*grpc.ClientConn), hints: make(map[cairn.NodeID]string),
	}
}

// learn remembers an address that a member gave for a node. It is tried last, and the node must prove who it is.
func (p *peers) learn(id cairn.NodeID, address string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.hints[id] = address
}

// conn returns the connection to a node.
func (p *peers) conn(id cairn.NodeID) (*grpc.ClientConn, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, fmt.Errorf("node: is being stopped: %w", cairn.ErrUnavailable)
	}
	if conn := p.conns[id]; conn != nil {
		return conn, nil
	}
	conn, err := p.open(id, grpc.WithStaticStreamWindowSize(window), grpc.WithStaticConnWindowSize(window))
	if err != nil {
		return nil, err
	}
	p.conns[id] = conn
	return conn, nil
}

// open makes a connection to a node, with options besides its own.
func (p *peers) open(id cairn.NodeID, options ...grpc.DialOption) (*grpc.ClientConn, error) {
	conn, err := grpc.NewClient("passthrough:///"+string(id), append([]grpc.DialOption{
		grpc.WithTransportCredentials(handshaken{}),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return p.dial(ctx, id, identity.ProtocolGRPC) }),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: p.patience / 40, Multiplier: 1.6, Jitter: 0.2, MaxDelay: p.patience / 2},
			MinConnectTimeout: p.patience,
		}),
		// Nothing is sent twice: whether the first attempt was carried out is for the caller to find out.
		grpc.WithDisableRetry(),
	}, options...)...)
	if err != nil {
		return nil, fmt.Errorf("node %s: %w", id, err)
	}
	return conn, nil
}

// ready waits until the connection to a node stands, so that an error before it certainly means that nothing was sent.
func (p *peers) ready(ctx context.Context, id cairn.NodeID) (*grpc.ClientConn, error) {
	conn, err := p.conn(id)
	if err != nil {
		return nil, err
	}
	conn.Connect()
	conn.ResetConnectBackoff() // a peer that was down may just have come back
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
		// The first failure may be that of an earlier attempt.
		if failures > 1 || state == connectivity.Shutdown || !conn.WaitForStateChange(ctx, state) {
			return nil, fmt.Errorf("node %s: does not answer at %s: %w", id, strings.Join(p.candidates(id), ", "), cairn.ErrUnavailable)
		}
	}
}

func (p *peers) candidates(id cairn.NodeID) []string {
	addresses := p.addresses(id)
	p.mu.Lock()
	defer p.mu.Unlock()
	if hint := p.hints[id]; hint != "" && !slices.Contains(addresses, hint) {
		addresses = append(addresses, hint)
	}
	return addresses
}

// dial connects to a node, at the first of its addresses where it proves who it is. An old one may belong to another node by now, or
// lead nowhere, which takes long to notice: so the next one is tried a little later, whatever has become of the one before.
func (p *peers) dial(ctx context.Context, id cairn.NodeID, protocol string) (net.Conn, error) {
	config := p.identity.ClientConfig(protocol, id)
	verify := config.VerifyConnection
	config.VerifyConnection = func(state tls.ConnectionState) error {
		if err := verify(state); err != nil {
			return err
		}
		peer, err := identity.PeerOf(state)
		if err != nil {
			return err
		}
		return p.gaveUp(peer)
	}
	candidates := p.candidates(id)
	if len(candidates) == 1 {
		return dialTLS(ctx, p.reach, candidates[0], config)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // ends the attempts that are not needed any more
	type attempt struct {
		conn net.Conn
		err  error
	}
	attempts, running := make(chan attempt), 0
	defer func() {
		go func(left int) {
			for range left {
				if late := <-attempts; late.err == nil {
					_ = late.conn.Close() // nobody has used it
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
				conn, err := dialTLS(ctx, p.reach, address, config)
				attempts <- attempt{conn, err}
			}()
			next = time.After(p.patience / 16)
		}
		select {
		case done := <-attempts:
			running--
			if done.err == nil {
				return done.conn, nil
			}
			failed = append(failed, done.err)
		case <-next:
		}
	}
	return nil, errors.Join(failed...)
}

// dialTCP is the Dial of the machine's own network.
func dialTCP(ctx context.Context, address string) (net.Conn, error) {
	d := net.Dialer{
		Timeout: dialTimeout,
		Control: func(_, _ string, raw syscall.RawConn) error {
			var failed error
			err := raw.Control(func(fd uintptr) {
				failed = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(silenceLimit.Milliseconds()))
			})
			return errors.Join(err, failed)
		},
	}
	return d.DialContext(ctx, "tcp", address)
}

// drop closes the connection to a node that is no longer a member.
func (p *peers) drop(id cairn.NodeID) {
	p.mu.Lock()
	conn := p.conns[id]
	delete(p.conns, id)
	p.mu.Unlock()
	if conn != nil {
		_ = conn.Close() // only says that it was closed before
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
