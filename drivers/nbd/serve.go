package nbd

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/internal/connlimit"
	"github.com/cairn-storage/cairn/internal/socket"
)

const (
	// maxClients and maxClientsPerAddress limit the authenticated connections.
	maxClients           = 4096
	maxClientsPerAddress = 2048
	// maxHandshakes limits the unauthenticated connections. At the limit, a new connection evicts
	// an old one.
	maxHandshakes = 512
	// handshakeTimeout is how long a client may take to select a volume.
	handshakeTimeout = 20 * time.Second
	// acceptBackoff is the delay after Accept fails for lack of file descriptors or memory.
	acceptBackoff = 100 * time.Millisecond
	// drainTimeout is how long in-flight requests may take when the server stops.
	drainTimeout = 10 * time.Second
	// epochCheckInterval is how often the server looks for volumes that another node serves now.
	epochCheckInterval = time.Second
	// leaseGrace is how long requests may stay in flight without a lease. It outlasts an election.
	leaseGrace = 15 * time.Second
)

// Serve accepts and serves clients until ctx is done. It then closes the listener and all
// connections, and waits for in-flight requests. It returns cairn.ErrTimeout if a disk does not
// complete them in time.
func (e *Exporter) Serve(ctx context.Context, listener net.Listener) error {
	defer context.AfterFunc(ctx, func() { _ = listener.Close() })()
	serving, cancel := context.WithCancel(ctx)
	var clients sync.WaitGroup
	clients.Go(func() { e.disconnectStaleVolumes(serving) })
	limited := connlimit.Listen(listener, connlimit.Limits{Idle: maxHandshakes, Active: maxClients, PerClient: maxClientsPerAddress})
	err := e.acceptLoop(ctx, limited, func(conn net.Conn) { clients.Go(func() { e.ServeConn(serving, conn) }) })
	cancel()
	idle := make(chan struct{})
	go func() { clients.Wait(); close(idle) }()
	select {
	case <-idle:
		return err
	case <-time.After(drainTimeout):
		return errors.Join(err, fmt.Errorf("nbd: a disk did not complete the in-flight requests: %w", cairn.ErrTimeout))
	}
}

// disconnectStaleVolumes closes the connections of volumes that another node may serve, until ctx is
// done. A request that hangs in a disk never reaches the next check of the epoch, and the replica's
// actor cannot unexport a volume that it cannot inspect. The client would not follow the failover.
func (e *Exporter) disconnectStaleVolumes(ctx context.Context) {
	ticker := time.NewTicker(epochCheckInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		e.mu.RLock()
		volumes := slices.Collect(maps.Values(e.volumes))
		e.mu.RUnlock()
		for _, v := range volumes {
			switch err := v.checkLeaseAndEpoch(); {
			case errors.Is(err, cairn.ErrStale):
				v.abortConnections(func(*connection) bool { return true })
			case err == nil || !v.settings.Load().spec.Fenced:
				// Without automatic failover, a client does best to wait for the disk.
				v.rejectedFor = 0
			case v.rejectedFor < leaseGrace:
				v.rejectedFor += epochCheckInterval
			default:
				// A partitioned node never learns of a failover. Idle clients stay, because the lease
				// can return.
				v.abortConnections((*connection).isBusy)
			}
		}
	}
}

// acceptLoop passes each new connection to the serve function until ctx is done. ctx must be the
// context that closes the listener. A derived context may be canceled only after Accept has failed.
func (e *Exporter) acceptLoop(ctx context.Context, listener net.Listener, serve func(net.Conn)) error {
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
			if shortage.shouldLog() {
				e.config.Logger.Error("nbd: out of resources to accept a client", "err", err)
			}
			select {
			case <-time.After(acceptBackoff):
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
	var slot clientSlot
	if limited, ok := accepted.(*connlimit.Conn); ok {
		accepted, slot.conn = limited.Conn, limited // Blocking needs the underlying socket.
		defer slot.close()
	}
	conn := newBatchConn(accepted)
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	negotiated, err := e.runHandshake(ctx, conn, &slot)
	if err != nil {
		if !errors.Is(err, errClosed) {
			e.config.Logger.Debug("nbd: handshake failed", "client", conn.RemoteAddr(), "err", err)
		}
		return
	}
	defer negotiated.closeUpstream()
	defer e.registerHost(negotiated)()
	if negotiated.upstream != nil {
		e.config.Forwarding.proxyTraffic(ctx, negotiated, conn)
		return
	}
	c := newConnection(ctx, negotiated, conn, &e.buffers)
	if !negotiated.volume.addConnection(c) {
		return // The client's rule or the export was removed meanwhile.
	}
	socket.AllowBlocking(conn.Conn, nil)
	// A write of a revoked host must not follow this client's requests. The wait fails only if c is
	// closed, and serve then returns immediately.
	_ = c.volume.disconnectClients(c.ctx, c.volume.settings.Load().mustDisconnect)
	if err := c.serve(); err != nil && negotiated.volume.protocolErrors.shouldLog() {
		negotiated.volume.logger.Warn("nbd: a client broke the protocol; others within a minute are not logged", "client", conn.RemoteAddr(), "err", err)
	}
	_ = negotiated.conn.Close() // sends the TLS close_notify alert
}

// clientSlot counts one connection against the port's limits. The zero value has no limits.
type clientSlot struct {
	conn    *connlimit.Conn
	release func()
}

// acquireSlot protects an authenticated client from eviction by new connections. It is idempotent.
func (s *clientSlot) acquireSlot() (err error) {
	if s.conn == nil || s.release != nil {
		return nil
	}
	address, _, _ := net.SplitHostPort(s.conn.RemoteAddr().String()) // All Unix socket clients share one limit.
	if s.release, err = s.conn.Acquire(address); err != nil {
		return &optionError{repErrPolicy, "this server has too many connections, in total or from this address: try again later."}
	}
	return nil
}

func (s *clientSlot) close() {
	// The socket is already closed; this call only removes it from the connection limiter.
	_ = s.conn.Close()
	if s.release != nil {
		s.release()
	}
}

// runHandshake negotiates a session with a client within handshakeTimeout.
func (e *Exporter) runHandshake(ctx context.Context, conn net.Conn, slot *clientSlot) (session, error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	if err := conn.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return session{}, err
	}
	h := handshake{conn: conn, tls: e.config.TLS, allowPlain: e.config.Plain, find: func(q query) (volumeAccess, error) { return e.locateVolume(ctx, q, slot) }}
	negotiated, err := h.run(ctx)
	if err == nil {
		err = conn.SetDeadline(time.Time{})
	}
	if err != nil {
		h.session.closeUpstream()
		return session{}, err
	}
	return negotiated, nil
}
