package nbd

import (
	"errors"
	"io"
	"net"
	"os"
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newBlockingSocketPair returns both ends of a TCP connection. The server's end uses blocking I/O.
func newBlockingSocketPair(t *testing.T) (*socket, net.Conn) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer listener.Close()
	client, err := net.Dial("tcp", listener.Addr().String())
	must(t, err)
	accepted, err := listener.Accept()
	must(t, err)
	s := &socket{Conn: accepted}
	if s.enableBlockingIO(); s.blocking == nil {
		t.Fatal("blocking I/O was not enabled on a TCP connection")
	}
	t.Cleanup(func() { _ = client.Close(); _ = s.Close() })
	return s, client
}

// waitUntilPolling waits until a read or write has fallen back to Go's poller. The socket is
// non-blocking only during that time.
func waitUntilPolling(t *testing.T, s *socket) {
	t.Helper()
	for flags := 0; flags&unix.O_NONBLOCK == 0; runtime.Gosched() {
		must(t, t.Context().Err())
		must(t, withFD(s.blocking, func(fd int) (err error) {
			flags, err = unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
			return err
		}))
	}
}

func TestSocketReadsAfterIdlePeriod(t *testing.T) {
	s, client := newBlockingSocketPair(t)
	for _, word := range []string{"one", "two"} {
		read := make(chan error, 1)
		got := make([]byte, len(word))
		go func() { _, err := io.ReadFull(s, got); read <- err }()
		waitUntilPolling(t, s)
		_, err := client.Write([]byte(word))
		must(t, errors.Join(err, <-read))
		if string(got) != word {
			t.Errorf("read %q, want %q", got, word)
		}
	}
}

func TestSocketCloseWakesReader(t *testing.T) {
	for name, until := range map[string]func(*testing.T, *socket){"at once": func(*testing.T, *socket) {}, "after silence": waitUntilPolling} {
		t.Run(name, func(t *testing.T) {
			s, _ := newBlockingSocketPair(t)
			read := make(chan error, 1)
			go func() { _, err := s.Read(make([]byte, 1)); read <- err }()
			until(t, s)
			must(t, s.Close())
			if err := <-read; err == nil {
				t.Error("a read from a closed connection succeeds")
			}
		})
	}
}

// TestSocketWaitForBytesIsBounded checks that the wait ends although too few bytes arrive, and that
// a single byte wakes later reads again.
func TestSocketWaitForBytesIsBounded(t *testing.T) {
	s, client := newBlockingSocketPair(t)
	_, err := client.Write([]byte("x"))
	must(t, errors.Join(err, s.waitForBytes(batchSize)))
	must(t, withFD(s.blocking, func(fd int) error {
		lowWater, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVLOWAT)
		if lowWater != 1 {
			t.Errorf("SO_RCVLOWAT = %d, want 1", lowWater)
		}
		return err
	}))
}

// TestSocketWriteWaitsForSlowReader checks that a write completes if the client starts reading
// late, and times out if the client stops reading.
func TestSocketWriteWaitsForSlowReader(t *testing.T) {
	s, client := newBlockingSocketPair(t)
	sent := make([]byte, 32<<20)
	for i := range sent {
		sent[i] = byte(i >> 12)
	}
	written := make(chan error, 1)
	go func() { _, err := s.Write(sent); written <- err }()
	waitUntilPolling(t, s)
	got := make([]byte, len(sent))
	_, err := io.ReadFull(client, got)
	must(t, errors.Join(err, <-written))
	if string(got) != string(sent) {
		t.Error("the client received different data than was written")
	}
	must(t, s.SetWriteDeadline(time.Now().Add(20*time.Millisecond)))
	if n, err := s.Write(sent); !errors.Is(err, os.ErrDeadlineExceeded) || n == len(sent) {
		t.Errorf("Write() to a client that does not read = %d, %v; want %v", n, err, os.ErrDeadlineExceeded)
	}
}
