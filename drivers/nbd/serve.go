package nbd

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/cairn-storage/cairn/internal/block/export"
)

// handshakeTimeout is how long a client may take to select a volume.
const handshakeTimeout = 20 * time.Second

// Serve accepts and serves clients until ctx is done. It then closes the listener and all
// connections, and waits for in-flight requests. It returns cairn.ErrTimeout if a disk does not
// complete them in time.
func (e *Exporter) Serve(ctx context.Context, listener net.Listener) error {
	if err := e.Accept(ctx, listener, e.ServeConn); err != nil {
		return fmt.Errorf("nbd: %w", err)
	}
	return nil
}

// ServeConn serves one client, and closes its connection.
func (e *Exporter) ServeConn(ctx context.Context, accepted net.Conn) {
	accepted, slot := export.Unwrap(accepted) // Blocking needs the underlying socket.
	defer slot.Close()
	conn := newBatchConn(accepted)
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	negotiated, err := e.runHandshake(ctx, conn, slot)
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
	if err := newConnection(ctx, negotiated, conn, &e.Buffers).serve(); err != nil {
		negotiated.volume.LogViolation("nbd", conn.RemoteAddr(), err)
	}
	_ = negotiated.conn.Close() // sends the TLS close_notify alert
}

func acquireSlot(slot *export.Slot) error {
	if slot.Acquire() != nil {
		return &optionError{repErrPolicy, "this server has too many connections, in total or from this address: try again later."}
	}
	return nil
}

// runHandshake negotiates a session with a client within handshakeTimeout.
func (e *Exporter) runHandshake(ctx context.Context, conn net.Conn, slot *export.Slot) (session, error) {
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
