// Package mux shares one TCP port between a node's protocols, selected by the ALPN name in the TLS
// handshake.
//
// It accepts a connection, completes the handshake under a deadline, and passes the connection to
// its protocol's listener. It drops connections that are not TLS, name no known protocol or do not
// finish the handshake.
//
// Handshakes never wait for each other. The underlying listener limits the number of connections,
// and the mux exempts connections from other nodes from that limit.
package mux

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn/cluster/identity"
)

// backlog is the number of established connections queued per listener. Further ones are dropped.
const backlog = 1024

// pinner is a connection that can be exempted, by calling Pin, from being closed by its listener
// when idle.
type pinner interface{ Pin() }

// Protocols maps each ALPN name to its TLS server configuration.
type Protocols map[string]*tls.Config

// Mux routes the connections of one listener by protocol. It runs one accept goroutine and one per
// handshake; Close stops and waits for them.
type Mux struct {
	listener         net.Listener
	listeners        map[string]*listener
	config           *tls.Config
	handshakeTimeout time.Duration // maximum duration of a TLS handshake
	logger           *slog.Logger
	refused          func(peer net.Addr, why error)
	ctx              context.Context
	cancel           context.CancelFunc
	running          sync.WaitGroup
}

// New takes ownership of inner and starts serving it. refused, if not nil, is called for each peer
// that presents no valid certificate.
func New(inner net.Listener, protocols Protocols, handshakeTimeout time.Duration, logger *slog.Logger, refused func(peer net.Addr, why error)) *Mux {
	ctx, cancel := context.WithCancel(context.Background())
	m := &Mux{
		listener:         inner,
		listeners:        make(map[string]*listener),
		handshakeTimeout: handshakeTimeout,
		logger:           logger,
		refused:          refused,
		ctx:              ctx,
		cancel:           cancel,
	}
	for name := range protocols {
		m.listeners[name] = &listener{addr: inner.Addr(), conns: make(chan net.Conn, backlog), closed: make(chan struct{})}
	}
	m.config = &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			for _, name := range hello.SupportedProtos {
				switch config := protocols[name]; {
				case config == nil:
				case config.GetConfigForClient != nil:
					// Call the protocol's own GetConfigForClient here, because crypto/tls does not
					// call a nested one.
					return config.GetConfigForClient(hello)
				default:
					return config, nil
				}
			}
			return nil, fmt.Errorf("no protocol of this port among %q", hello.SupportedProtos)
		},
	}
	m.Serve(inner)
	return m
}

// Serve accepts connections from a further listener, until that is closed. The caller must close it
// before Close.
func (m *Mux) Serve(inner net.Listener) { m.running.Go(func() { m.acceptLoop(inner) }) }

// Deliver passes an authenticated connection to the listener of a protocol. It reports false if that
// is closed or full.
func (m *Mux) Deliver(protocol string, conn net.Conn) bool {
	l := m.listeners[protocol]
	return l != nil && l.enqueue(conn)
}

// Listener returns the listener for a protocol. Closing it drops queued and future connections of
// that protocol.
func (m *Mux) Listener(protocol string) net.Listener { return m.listeners[protocol] }

// Close closes the port and all listeners. Connections that were already accepted stay open.
func (m *Mux) Close() error {
	m.cancel()
	err := m.listener.Close()
	for _, l := range m.listeners {
		_ = l.Close() // Closing a protocol listener never fails.
	}
	m.running.Wait()
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}

func (m *Mux) acceptLoop(inner net.Listener) {
	for {
		conn, err := inner.Accept()
		if err != nil {
			if m.ctx.Err() != nil || errors.Is(err, net.ErrClosed) {
				return
			}
			// The process is probably out of file descriptors, so an immediate retry would spin.
			m.logger.Warn("port: accept", "error", err)
			select {
			case <-time.After(100 * time.Millisecond):
				continue
			case <-m.ctx.Done():
				return
			}
		}
		m.running.Go(func() { m.handshakeAndRoute(conn) })
	}
}

func (m *Mux) handshakeAndRoute(conn net.Conn) {
	ctx, cancel := context.WithTimeout(m.ctx, m.handshakeTimeout)
	defer cancel()
	secure := tls.Server(conn, m.config)
	if err := secure.HandshakeContext(ctx); err != nil {
		m.logger.Debug("port: handshake", "peer", conn.RemoteAddr().String(), "error", err)
		if m.refused != nil && isCertificateError(err) {
			m.refused(conn.RemoteAddr(), err)
		}
		_ = conn.Close() // The handshake failed, so the close error is irrelevant.
		return
	}
	if limited, ok := conn.(pinner); ok {
		if peer, err := identity.PeerOf(secure.ConnectionState()); err == nil && peer.IsMember() {
			limited.Pin()
		}
	}
	if !m.Deliver(secure.ConnectionState().NegotiatedProtocol, secure) {
		_ = secure.Close() // The listener is closed or its queue is full. The peer will dial again.
	}
}

// isCertificateError reports whether a handshake failed because the client had no valid
// certificate. Go clients send none if theirs is from another CA, and package tls has no type for
// that error.
func isCertificateError(err error) bool {
	_, bad := errors.AsType[*tls.CertificateVerificationError](err)
	return bad || strings.Contains(err.Error(), "client didn't provide a certificate")
}

// listener is the net.Listener of one protocol. The mux fills its queue.
type listener struct {
	addr   net.Addr
	conns  chan net.Conn
	closed chan struct{}
	mu     sync.Mutex // serializes enqueue and Close, so that no connection is left in the queue
	done   bool
}

func (l *listener) enqueue(conn net.Conn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.done {
		return false
	}
	select {
	case l.conns <- conn:
		return true
	default:
		return false
	}
}

// Accept implements net.Listener.
func (l *listener) Accept() (net.Conn, error) {
	select {
	case <-l.closed:
		return nil, net.ErrClosed
	default:
	}
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (l *listener) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.done {
		return nil
	}
	l.done = true
	close(l.closed)
	for {
		select {
		case conn := <-l.conns:
			// Close the queued connection, which will never be accepted.
			_ = conn.Close()
		default:
			return nil
		}
	}
}

// Addr implements net.Listener.
func (l *listener) Addr() net.Addr { return l.addr }
