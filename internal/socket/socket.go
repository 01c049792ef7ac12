// Package socket lets a busy connection wait in the system call instead of in Go's poller. A request
// then needs two system calls instead of five, and wakes one thread instead of two. An idle
// connection occupies no thread.
package socket

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// blockingTimeout is how long a read or write blocks before the connection returns to the poller.
const blockingTimeout = 10 * time.Millisecond

// transport is the only descriptor of a connection: a net.Conn, or a blocking file. The file is not
// registered with Go's poller, which every packet would otherwise wake.
type transport interface{ io.ReadWriteCloser }

// Conn passes all calls to another connection until AllowBlocking.
type Conn struct {
	local, remote net.Addr
	reader        reader

	mu                          sync.Mutex
	polled                      net.Conn // nil while blocking is in use
	blocking                    *os.File
	mayBlock, isClosed          bool
	threads                     *Threads
	readDeadline, writeDeadline time.Time
}

// New takes ownership of a connection.
func New(conn net.Conn) *Conn {
	return &Conn{local: conn.LocalAddr(), remote: conn.RemoteAddr(), polled: conn}
}

// Listener accepts connections of the type *Conn.
type Listener struct{ net.Listener }

// Accept implements net.Listener.
func (l Listener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return New(conn), nil
}

// AllowBlocking finds the *Conn beneath the layers of a connection, and lets it block. With threads,
// it blocks only while it is busy and one of them is free. Other connections stay as they are.
func AllowBlocking(conn net.Conn, threads *Threads) {
	switch c := conn.(type) {
	case *Conn:
		c.mu.Lock()
		defer c.mu.Unlock()
		if _, hasDescriptor := c.polled.(syscall.Conn); hasDescriptor {
			c.mayBlock, c.threads = true, threads
		}
	case interface{ NetConn() net.Conn }:
		AllowBlocking(c.NetConn(), threads)
	}
}

// startBlocking switches to a blocking descriptor. If that fails, the connection is only slower.
func (c *Conn) startBlocking() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isClosed || c.blocking != nil || !c.threads.tryAcquire() {
		return
	}
	var dup int
	if err := withFD(c.polled, func(fd int) (err error) {
		timeout := unix.NsecToTimeval(int64(blockingTimeout))
		for _, option := range []int{unix.SO_RCVTIMEO, unix.SO_SNDTIMEO} {
			if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, option, &timeout); err != nil {
				return err
			}
		}
		dup, err = unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
		return err
	}); err != nil {
		c.threads.release()
		return
	}
	_ = c.polled.Close()             // A write that waits there continues on the file.
	_ = unix.SetNonblock(dup, false) // It fails only for an invalid descriptor.
	c.polled, c.blocking = nil, os.NewFile(uintptr(dup), "socket")
}

// stopBlocking returns to the poller. c.mu is held.
func (c *Conn) stopBlocking() error {
	polled, err := net.FileConn(c.blocking)
	if err != nil {
		return fmt.Errorf("socket: %w", err)
	}
	_ = c.blocking.Close() // A call that blocks there ends within blockingTimeout.
	c.threads.release()
	c.polled, c.blocking = polled, nil
	return errors.Join(polled.SetReadDeadline(c.readDeadline), polled.SetWriteDeadline(c.writeDeadline))
}

// current returns the transport for a call with a deadline. Only the poller enforces deadlines.
func (c *Conn) current(deadline *time.Time) (_ transport, mayBlock bool, _ error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.blocking != nil && !c.isClosed && !deadline.IsZero() && time.Now().After(*deadline) {
		if err := c.stopBlocking(); err != nil {
			return nil, false, err
		}
	}
	return c.transport(), c.mayBlock, nil
}

// transport requires c.mu.
func (c *Conn) transport() transport {
	if c.blocking != nil {
		return c.blocking
	}
	return c.polled
}

// handleError returns nil if a call that has failed on a transport must continue on the current one.
func (c *Conn) handleError(t transport, err error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.isClosed && c.mayBlock:
		return net.ErrClosed
	case !c.mayBlock:
		return err
	case t != c.transport():
		return nil
	case c.blocking != nil && errors.Is(err, unix.EAGAIN):
		return c.stopBlocking()
	}
	return err
}

func (c *Conn) Write(p []byte) (written int, _ error) {
	for {
		t, _, err := c.current(&c.writeDeadline)
		if err != nil {
			return written, err
		}
		n, err := t.Write(p[written:])
		if written += n; err == nil {
			return written, nil
		}
		if err := c.handleError(t, err); err != nil {
			return written, err
		}
	}
}

// withFD does nothing for a transport without a descriptor.
func withFD(t transport, do func(fd int) error) error {
	conn, ok := t.(syscall.Conn)
	if !ok {
		return nil
	}
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	if controlErr := raw.Control(func(fd uintptr) { err = do(int(fd)) }); controlErr != nil {
		return controlErr
	}
	return err
}

// HasPeerClosed reports whether the peer has closed or reset the connection, even if some of its data
// is still unread.
func (c *Conn) HasPeerClosed() (hasClosed bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	_ = withFD(c.transport(), func(fd int) error { // After an error, the answer is no.
		ready, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}, 0)
		hasClosed = ready > 0
		return err
	})
	return hasClosed
}

// Close closes the socket and wakes readers and writers, both in system calls and in the poller.
func (c *Conn) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.blocking != nil && !c.isClosed {
		c.threads.release()
		_ = withFD(c.blocking, func(fd int) error { return unix.Shutdown(fd, unix.SHUT_RDWR) }) // The peer may be gone.
	}
	c.isClosed = true
	return c.transport().Close()
}

// LocalAddr implements net.Conn.
func (c *Conn) LocalAddr() net.Addr { return c.local }

// RemoteAddr implements net.Conn.
func (c *Conn) RemoteAddr() net.Addr { return c.remote }

// SetDeadline implements net.Conn. A call that blocks may exceed a deadline by 10 ms.
func (c *Conn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}

// SetReadDeadline implements net.Conn.
func (c *Conn) SetReadDeadline(t time.Time) error {
	return c.setDeadline(&c.readDeadline, t, net.Conn.SetReadDeadline)
}

// SetWriteDeadline implements net.Conn.
func (c *Conn) SetWriteDeadline(t time.Time) error {
	return c.setDeadline(&c.writeDeadline, t, net.Conn.SetWriteDeadline)
}

func (c *Conn) setDeadline(field *time.Time, t time.Time, apply func(net.Conn, time.Time) error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if *field = t; c.polled == nil {
		return nil
	}
	return apply(c.polled, t)
}
