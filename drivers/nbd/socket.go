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

// soon is how long a client is expected to take for its next request, or to take its answers.
var soon = unix.Timeval{Usec: 10_000}

// socket is the connection of a client. After hurry it waits in the system call itself for what comes soon, and only after that as goroutines do. So
// a request takes two system calls in the place of five, and wakes one thread in the place of two; a silent client keeps none.
type socket struct {
	net.Conn

	mu     sync.Mutex
	closed bool
	// eager is the socket after hurry, when Conn is closed: Go's poller does not know it, which every packet would wake.
	eager *os.File
	// patience is when a write is given up that waits for the client, after hurry. Reads have no deadline then.
	patience time.Time
}

// hurry is to be called while nobody reads or writes. Where it cannot be done all works the same, slower.
func (s *socket) hurry() {
	s.mu.Lock()
	defer s.mu.Unlock()
	conn, ok := s.Conn.(syscall.Conn)
	if !ok || s.closed {
		return
	}
	_ = control(conn, func(fd int) error {
		for _, option := range []int{unix.SO_RCVTIMEO, unix.SO_SNDTIMEO} {
			if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, option, &soon); err != nil {
				return err
			}
		}
		same, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			return err
		}
		if err := unix.SetNonblock(same, false); err != nil {
			return errors.Join(err, unix.Close(same))
		}
		s.eager = os.NewFile(uintptr(same), "client")
		return nil
	})
	if s.eager != nil {
		_ = s.Conn.Close()
	}
}

func control(conn syscall.Conn, do func(fd int) error) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	if lost := raw.Control(func(fd uintptr) { err = do(int(fd)) }); lost != nil {
		return lost
	}
	return err
}

func (s *socket) Read(p []byte) (n int, err error) {
	if s.eager == nil {
		return s.Conn.Read(p)
	}
	if n, err = s.eager.Read(p); errors.Is(err, unix.EAGAIN) {
		err = s.wait(func(conn net.Conn) error {
			n, err = conn.Read(p)
			return err
		})
	}
	return n, err
}

func (s *socket) Write(p []byte) (n int, err error) {
	if s.eager == nil {
		return s.Conn.Write(p)
	}
	if n, err = s.eager.Write(p); errors.Is(err, unix.EAGAIN) {
		err = s.wait(func(conn net.Conn) error {
			more, err := conn.Write(p[n:])
			n += more
			return err
		})
	}
	return n, err
}

// wait reads or writes with a connection that Go's poller knows for that long: so who waits needs no thread.
func (s *socket) wait(do func(net.Conn) error) error {
	var conn net.Conn
	err := control(s.eager, func(int) (err error) { // within, the file stays open
		conn, err = net.FileConn(s.eager)
		return err
	})
	if err != nil {
		return err
	}
	defer func() { _ = control(s.eager, func(fd int) error { return unix.SetNonblock(fd, false) }) }() // which FileConn has changed for both
	defer conn.Close()
	if err := conn.SetWriteDeadline(s.patience); err != nil {
		return err
	}
	return do(conn)
}

func (s *socket) SetWriteDeadline(t time.Time) error {
	if s.eager == nil {
		return s.Conn.SetWriteDeadline(t)
	}
	s.patience = t
	return nil
}

// Close wakes who waits for the client, in whichever way.
func (s *socket) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	if s.eager == nil {
		return s.Conn.Close()
	}
	_ = control(s.eager, func(fd int) error { return unix.Shutdown(fd, unix.SHUT_RDWR) })
	return s.eager.Close()
}
