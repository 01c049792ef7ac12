package nbd

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/internal/connlimit"
)

const (
	// maxClients and maxClientsPerAddress bound the connections that have shown a valid secret.
	maxClients           = 4096
	maxClientsPerAddress = 2048
	// maxHandshakes bounds the others. Beyond it, a new connection replaces an old one.
	maxHandshakes = 512
	// handshakeTime is how long a client may take to select a volume.
	handshakeTime = 20 * time.Second
	// acceptPause is for when the machine has no room for another connection.
	acceptPause = 100 * time.Millisecond
	// lastRequests is how long requests in progress may take when the server ends.
	lastRequests = 10 * time.Second
)

// Serve serves the clients of a listener until the context ends; then it closes the listener, ends all connections, and returns when no request
// is in progress. Errors: cairn.ErrTimeout if a disk does not answer the last ones.
func (e *Exporter) Serve(ctx context.Context, listener net.Listener) error {
	defer context.AfterFunc(ctx, func() { _ = listener.Close() })()
	serving, cancel := context.WithCancel(ctx)
	var clients sync.WaitGroup
	limited := connlimit.Listen(listener, connlimit.Limits{Idle: maxHandshakes, Active: maxClients, PerClient: maxClientsPerAddress})
	err := e.accept(ctx, limited, func(conn net.Conn) { clients.Go(func() { e.ServeConn(serving, conn) }) })
	cancel()
	idle := make(chan struct{})
	go func() { clients.Wait(); close(idle) }()
	select {
	case <-idle:
		return err
	case <-time.After(lastRequests):
		return errors.Join(err, fmt.Errorf("nbd: a disk does not answer the last requests: %w", cairn.ErrTimeout))
	}
}

// accept hands each client to serve, until the context ends: the very one by which the listener is closed, for one that derives from it may end later.
func (e *Exporter) accept(ctx context.Context, listener net.Listener, serve func(net.Conn)) error {
	var shortage throttle
	for {
		conn, err := listener.Accept()
		switch {
		case ctx.Err() != nil:
			if err == nil {
				_ = conn.Close()
			}
			return nil
		case errors.Is(err, unix.ECONNABORTED):
		case errors.Is(err, unix.EMFILE), errors.Is(err, unix.ENFILE), errors.Is(err, unix.ENOBUFS), errors.Is(err, unix.ENOMEM):
			if shortage.allow() {
				e.config.Logger.Error("nbd: no room for another client", "err", err)
			}
			select {
			case <-time.After(acceptPause):
			case <-ctx.Done():
			}
		case err != nil:
			return fmt.Errorf("nbd: %w", err)
		default:
			serve(conn)
		}
	}
}

// ServeConn serves one client, and closes its connection.
func (e *Exporter) ServeConn(ctx context.Context, accepted net.Conn) {
	conn := &socket{Conn: accepted}
	var slot clientSlot
	if limited, ok := accepted.(*connlimit.Conn); ok {
		conn.Conn, slot.conn = limited.Conn, limited // hurry needs the socket itself
		defer slot.close()
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	agreed, err := e.agree(ctx, conn, &slot)
	if err != nil {
		if !errors.Is(err, errEnded) {
			e.config.Logger.Debug("nbd: no agreement with a client", "client", conn.RemoteAddr(), "err", err)
		}
		return
	}
	defer agreed.release()
	if agreed.upstream != nil {
		e.config.Forwarding.splice(ctx, agreed, conn)
		return
	}
	c := newConnection(ctx, agreed, conn, &e.buffers)
	if !agreed.volume.enter(c) {
		return // its rule, or the volume, went away meanwhile
	}
	defer agreed.volume.leave(c)
	conn.hurry()
	if err := c.serve(); err != nil && agreed.volume.protocolErrors.allow() {
		agreed.volume.logger.Warn("nbd: a client broke the protocol; others within a minute are not logged", "client", conn.RemoteAddr(), "err", err)
	}
	_ = agreed.conn.Close() // says goodbye within TLS
}

// clientSlot is a connection's share of the port's limits. The zero value has no limits.
type clientSlot struct {
	conn    *connlimit.Conn
	release func()
}

// acquire protects an identified client from being replaced by new connections. It is idempotent.
func (s *clientSlot) acquire() (err error) {
	if s.conn == nil || s.release != nil {
		return nil
	}
	address, _, _ := net.SplitHostPort(s.conn.RemoteAddr().String()) // Unix sockets share one limit
	if s.release, err = s.conn.Acquire(address); err != nil {
		return &refusal{repErrPolicy, "this server has too many connections, in total or from this address: try again later."}
	}
	return nil
}

func (s *clientSlot) close() {
	_ = s.conn.Close() // the socket is closed already; this unregisters it
	if s.release != nil {
		s.release()
	}
}

// agree is the handshake, in a bounded time.
func (e *Exporter) agree(ctx context.Context, conn net.Conn, slot *clientSlot) (agreement, error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTime)
	defer cancel()
	if err := conn.SetDeadline(time.Now().Add(handshakeTime)); err != nil {
		return agreement{}, err
	}
	h := handshake{conn: conn, tls: e.config.TLS, plain: e.config.Plain, find: func(q query) (offer, error) { return e.locate(ctx, q, slot) }}
	agreed, err := h.run(ctx)
	if err == nil {
		err = conn.SetDeadline(time.Time{})
	}
	if err != nil {
		h.agreed.release()
		return agreement{}, err
	}
	return agreed, nil
}
