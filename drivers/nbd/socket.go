package nbd

import (
	"errors"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// blockingTimeout is how long a read or write blocks in the system call before it falls back to
// Go's poller.
var blockingTimeout = unix.Timeval{Usec: 10_000}

// socket is a client's connection. After enableBlockingIO, it blocks briefly in the system call and
// only then waits in Go's poller. A request then needs two system calls instead of five and wakes
// one thread instead of two. An idle client occupies no thread.
type socket struct {
	net.Conn

	mu     sync.Mutex
	closed bool
	// blocking replaces Conn after enableBlockingIO. It is not registered with Go's poller, which
	// every packet would otherwise wake.
	blocking *os.File
	// writeDeadline is the deadline for writes after enableBlockingIO. Reads have no deadline in
	// that mode.
	writeDeadline time.Time
}

// enableBlockingIO switches the socket to blocking system calls. No read or write may be in
// progress. If the switch fails, the socket still works, but more slowly.
func (s *socket) enableBlockingIO() {
	s.mu.Lock()
	defer s.mu.Unlock()
	conn, ok := s.Conn.(syscall.Conn)
	if !ok || s.closed {
		return
	}
	_ = withFD(conn, func(fd int) error {
		for _, option := range []int{unix.SO_RCVTIMEO, unix.SO_SNDTIMEO} {
			if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, option, &blockingTimeout); err != nil {
				return err
			}
		}
		dup, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			return err
		}
		if err := unix.SetNonblock(dup, false); err != nil {
			return errors.Join(err, unix.Close(dup))
		}
		s.blocking = os.NewFile(uintptr(dup), "client")
		return nil
	})
	if s.blocking != nil {
		_ = s.Conn.Close()
	}
}

func withFD(conn syscall.Conn, do func(fd int) error) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	if controlErr := raw.Control(func(fd uintptr) { err = do(int(fd)) }); controlErr != nil {
		return controlErr
	}
	return err
}

// hasPeerClosed reports whether the client has closed or reset the connection, even if some of its
// requests are still unread.
func (s *socket) hasPeerClosed() (hasClosed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.blocking == nil {
		return false
	}
	_ = withFD(s.blocking, func(fd int) error {
		ready, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}, 0)
		hasClosed = ready > 0
		return err
	})
	return hasClosed
}

func (s *socket) Read(p []byte) (n int, err error) {
	if s.blocking == nil {
		return s.Conn.Read(p)
	}
	if n, err = s.blocking.Read(p); errors.Is(err, unix.EAGAIN) {
		err = s.withPoller(func(conn net.Conn) error {
			n, err = conn.Read(p)
			return err
		})
	}
	return n, err
}

// waitForBytes blocks until size bytes have arrived, but at most for blockingTimeout. A read would
// wake up for every packet instead, which costs CPU time on both ends of a local connection.
func (s *socket) waitForBytes(size int) error {
	if s.blocking == nil {
		return nil
	}
	return withFD(s.blocking, func(fd int) error {
		if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVLOWAT, size); err != nil {
			return err
		}
		// An interrupted wait only makes the next read shorter.
		_, _ = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, int(blockingTimeout.Usec/1000))
		return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVLOWAT, 1)
	})
}

func (s *socket) Write(p []byte) (n int, err error) {
	if s.blocking == nil {
		return s.Conn.Write(p)
	}
	if n, err = s.blocking.Write(p); errors.Is(err, unix.EAGAIN) {
		err = s.withPoller(func(conn net.Conn) error {
			more, err := conn.Write(p[n:])
			n += more
			return err
		})
	}
	return n, err
}

// withPoller calls the do function with a temporary connection that is registered with Go's poller,
// so that waiting occupies no thread.
func (s *socket) withPoller(do func(net.Conn) error) error {
	var conn net.Conn
	// withFD keeps the file from being closed while FileConn duplicates its descriptor.
	err := withFD(s.blocking, func(int) (err error) {
		conn, err = net.FileConn(s.blocking)
		return err
	})
	if err != nil {
		return err
	}
	// Restore blocking mode afterwards, because FileConn made both descriptors non-blocking.
	defer func() { _ = withFD(s.blocking, func(fd int) error { return unix.SetNonblock(fd, false) }) }()
	defer conn.Close()
	if err := conn.SetWriteDeadline(s.writeDeadline); err != nil {
		return err
	}
	return do(conn)
}

func (s *socket) SetWriteDeadline(t time.Time) error {
	if s.blocking == nil {
		return s.Conn.SetWriteDeadline(t)
	}
	s.writeDeadline = t
	return nil
}

// Close closes the socket and wakes readers and writers, both in system calls and in the poller.
func (s *socket) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	if s.blocking == nil {
		return s.Conn.Close()
	}
	_ = withFD(s.blocking, func(fd int) error { return unix.Shutdown(fd, unix.SHUT_RDWR) })
	return s.blocking.Close()
}
