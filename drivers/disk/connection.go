package disk

import (
	"bufio"
	"context"
	"crypto/tls"
	"net"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/nbd/client"
)

const (
	// silenceTimeout is how long the server may send nothing while requests are outstanding, before
	// the relay checks whether the volume has moved.
	silenceTimeout = time.Second
	// unreachableTimeout is how long the server's machine may leave TCP segments unacknowledged.
	unreachableTimeout = 20 * time.Second
)

// connection is a connection to a server that tracks for how long the server has been silent.
type connection struct {
	conn      net.Conn
	transport net.Conn      // the connection beneath TLS
	in        *bufio.Reader // reads from conn and records each arrival
	wake      chan struct{} // wakes a parked watchSilence
	// wantsWrite is nil unless the host is incoming. It then signals that a change is held back.
	wantsWrite chan struct{}

	mu          sync.Mutex
	outstanding int       // requests without a complete reply
	silentSince time.Time // the last arrival, or the end of the last idle period if that is later
	isParked    bool      // whether watchSilence waits for a request
	endSilence  context.CancelFunc
}

func newConnection(conn net.Conn) *connection {
	c := &connection{conn: conn, transport: conn, wake: make(chan struct{}, 1)}
	if secure, ok := conn.(*tls.Conn); ok {
		c.transport = secure.NetConn()
	}
	c.in = bufio.NewReaderSize(c, 64<<10)
	// TCP's user timeout also closes the connection to a busy server that has stopped reading, so
	// isUnreachable replaces it. A failure only leaves the timeout in place.
	c.controlSocket(func(fd int) { _ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, 0) })
	return c
}

// controlSocket calls use with the descriptor of the TCP socket, if there is an open one.
func (c *connection) controlSocket(use func(fd int)) {
	if tcp, ok := c.transport.(*net.TCPConn); ok {
		if raw, err := tcp.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) { use(int(fd)) })
		}
	}
}

// close resets the connection. TLS's closing alert could block for seconds on a silent server, and
// after an orderly close the kernel would deliver requests that the relay has since sent again.
func (c *connection) close() {
	if tcp, ok := c.transport.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0) // This fails only if the connection is already closed.
	}
	c.transport.Close()
}

// Read implements io.Reader. Any byte ends a silence, because a large reply may arrive slowly.
func (c *connection) Read(p []byte) (int, error) {
	n, err := c.conn.Read(p)
	if n > 0 {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.silentSince = time.Now()
		if c.endSilence != nil {
			c.endSilence()
			c.endSilence = nil
		}
	}
	return n, err
}

// takeOverAtFirstChange closes the connection once an incoming host has asked to write. The next
// connection sends the changes that this one has held back.
func (c *connection) takeOverAtFirstChange(ctx context.Context, takeOver func(context.Context)) {
	select {
	case <-c.wantsWrite:
		takeOver(ctx)
		c.close()
	case <-ctx.Done():
	}
}

func (c *connection) send(x *exchange, isShared bool) error {
	if c.wantsWrite != nil && x.modifiesVolume() && x.Command != client.Resume {
		select {
		case c.wantsWrite <- struct{}{}:
		default:
		}
		return nil
	}
	c.addOutstanding(1)
	return writeRequest(c.conn, x, isShared)
}

// roundTrip sends a request and waits for its reply. No other request may be outstanding.
func (c *connection) roundTrip(x *exchange) (client.Reply, error) {
	if err := c.send(x, false); err != nil {
		return client.Reply{}, err
	}
	reply, err := readReply(c.in)
	if err == nil && reply.Cookie != x.Cookie {
		err = errUnexpectedReply
	}
	c.addOutstanding(-1)
	return reply, err
}

// addOutstanding counts a request before it is sent (1), or after its reply is complete (-1).
func (c *connection) addOutstanding(delta int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.outstanding == 0 {
		c.silentSince = time.Now()
	}
	c.outstanding += delta
	if c.isParked {
		c.isParked = false
		c.wake <- struct{}{}
	}
}

// watchSilence handles each silence of the server until ctx is done. It wakes about once a second
// while the connection is busy, and never while it is idle.
func (c *connection) watchSilence(ctx context.Context, waitForMove func(context.Context) bool) {
	for ctx.Err() == nil {
		var expired <-chan time.Time
		c.mu.Lock()
		switch remaining := silenceTimeout - time.Since(c.silentSince); {
		case c.outstanding == 0:
			c.isParked = true
		case remaining > 0:
			expired = time.After(remaining)
		default:
			silence, cancel := context.WithCancel(ctx)
			c.endSilence = cancel
			c.mu.Unlock()
			c.handleSilence(silence, waitForMove)
			cancel()
			continue
		}
		c.mu.Unlock()
		select {
		case <-expired:
		case <-c.wake:
		case <-ctx.Done():
		}
	}
}

// handleSilence closes the connection if the volume moves or the server's machine is unreachable.
// It returns when ctx is done.
func (c *connection) handleSilence(ctx context.Context, waitForMove func(context.Context) bool) {
	var query sync.WaitGroup
	defer query.Wait()
	if waitForMove != nil {
		query.Go(func() {
			if waitForMove(ctx) {
				c.close()
			}
		})
	}
	for {
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return
		}
		var info *unix.TCPInfo
		c.controlSocket(func(fd int) { info, _ = unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO) })
		if info != nil && isUnreachable(info) {
			c.close()
		}
	}
}

// isUnreachable reports whether the peer's machine has stopped acknowledging segments. The machine
// of a busy server acknowledges each probe of its closed window, but the probes become rare, and
// the last one may still be in transit.
func isUnreachable(info *unix.TCPInfo) bool {
	return (info.Unacked > 0 || info.Probes > 1) && time.Duration(info.Last_ack_recv)*time.Millisecond >= unreachableTimeout
}
