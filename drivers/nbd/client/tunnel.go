package client

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"
)

// Tunnel is a loopback proxy that adds TLS, so that a local program can reach an NBD server without
// certificate files. It grants no access: the program must still send the secret export name.
type Tunnel struct {
	listener net.Listener
	cancel   context.CancelFunc
	running  sync.WaitGroup

	mu  sync.Mutex
	err error // error of the last failed handshake with the server
}

// OpenTunnel listens on a loopback port and forwards each connection to hostPort over TLS. timeout
// bounds each handshake.
func OpenTunnel(ctx context.Context, hostPort string, ca *x509.CertPool, timeout time.Duration) (*Tunnel, error) {
	host, _, err := net.SplitHostPort(hostPort)
	if err != nil {
		return nil, fmt.Errorf("volume: %w", err)
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("tunnel to the volume: %w", err)
	}
	secure := &tls.Config{RootCAs: ca, ServerName: host, MinVersion: tls.VersionTLS12}
	t := &Tunnel{listener: listener}
	ctx, t.cancel = context.WithCancel(ctx)
	t.running.Go(func() {
		defer func() { _ = listener.Close() }()
		for {
			local, err := listener.Accept()
			if err != nil {
				return
			}
			t.running.Go(func() { t.forward(ctx, local, hostPort, secure, timeout) })
		}
	})
	return t, nil
}

// Port returns the port on 127.0.0.1.
func (t *Tunnel) Port() int { return t.listener.Addr().(*net.TCPAddr).Port }

// Close closes all connections. It returns an error if the server could not be reached.
func (t *Tunnel) Close() error {
	_ = t.listener.Close()
	t.cancel()
	t.running.Wait()
	return t.err
}

func (t *Tunnel) forward(ctx context.Context, local net.Conn, hostPort string, secure *tls.Config, timeout time.Duration) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = local.Close() })
	server, err := connect(ctx, hostPort, timeout, false, func(c *Client) error {
		return errors.Join(c.startTLS(ctx, secure), c.conn.SetDeadline(time.Time{}))
	})
	if err != nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		if ctx.Err() == nil {
			t.err = err
		}
		return
	}
	context.AfterFunc(ctx, func() { _ = server.conn.Close() })
	if replayGreeting(local, timeout) != nil {
		// No error is recorded: the local program itself reports that its connection closed.
		return
	}
	t.running.Go(func() {
		defer cancel()
		_, _ = io.Copy(server.conn, local)
	})
	_, _ = io.Copy(local, server.conn)
}

// replayGreeting performs the start of the handshake with the local program. The tunnel has already
// completed that part with the server.
func replayGreeting(local net.Conn, timeout time.Duration) error {
	if err := local.SetDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	hello := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, magicServer), magicOption)
	if _, err := local.Write(binary.BigEndian.AppendUint16(hello, clientFlags)); err != nil {
		return err
	}
	if _, err := io.ReadFull(local, make([]byte, 4)); err != nil {
		return err
	}
	return local.SetDeadline(time.Time{})
}
