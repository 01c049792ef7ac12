package socket

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"runtime"
	"testing"
	"time"

	"golang.org/x/net/nettest"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// connect returns both ends of a TCP connection, which may block.
func connect(threads *Threads) (client, server *Conn, err error) {
	listener, err := nettest.NewLocalListener("tcp")
	if err != nil {
		return nil, nil, err
	}
	defer listener.Close()
	dialed, err := new(net.Dialer).Dial("tcp", listener.Addr().String())
	if err != nil {
		return nil, nil, err
	}
	// A node's port has these layers.
	accepted, err := drivers.LimitConnections(Listener{listener}, drivers.ConnLimits{Idle: 1, Active: 1, PerClient: 1}).Accept()
	if err != nil {
		return nil, nil, err
	}
	client, server = New(dialed), accepted.(*drivers.LimitedConn).Conn.(*Conn)
	AllowBlocking(client, nil)
	AllowBlocking(tls.Server(accepted, nil), threads)
	return client, server, nil
}

func mustConnect(t *testing.T, threads *Threads) (client, server *Conn) {
	t.Helper()
	client, server, err := connect(threads)
	must(t, err)
	t.Cleanup(func() { _, _ = client.Close(), server.Close() })
	return client, server
}

func (c *Conn) isBlocking() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.blocking != nil
}

// makeBusy reads bytes that have arrived already, and reports whether the server then blocks.
func makeBusy(t *testing.T, client, server *Conn) bool {
	t.Helper()
	for range 10 * busyReads { // A loaded machine may delay some reads.
		_, writeErr := client.Write([]byte("x"))
		_, readErr := server.Read(make([]byte, 1))
		if must(t, errors.Join(writeErr, readErr)); server.isBlocking() {
			return true
		}
	}
	return false
}

func awaitPolling(t *testing.T, c *Conn) {
	t.Helper()
	for c.isBlocking() {
		must(t, t.Context().Err())
		runtime.Gosched()
	}
}

func TestConformance(t *testing.T) {
	for name, threads := range map[string]*Threads{"unlimited": nil, "limited": {}} {
		t.Run(name, func(t *testing.T) {
			nettest.TestConn(t, func() (c1, c2 net.Conn, stop func(), err error) {
				client, server, err := connect(threads)
				if err != nil {
					return nil, nil, nil, err
				}
				client.startBlocking()
				server.startBlocking()
				return server, client, func() { _, _ = client.Close(), server.Close() }, nil
			})
		})
	}
}

func TestOnlyFewConnectionsBlock(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2))
	for name, end := range map[string]func(*testing.T, *Conn){
		"closed": func(t *testing.T, c *Conn) { must(t, c.Close()) },
		"idle": func(t *testing.T, c *Conn) {
			go func() { _, _ = c.Read(make([]byte, 1)) }() // The cleanup ends it.
			awaitPolling(t, c)
		},
	} {
		t.Run(name, func(t *testing.T) {
			threads := new(Threads)
			firstClient, first := mustConnect(t, threads)
			secondClient, second := mustConnect(t, threads)
			if !makeBusy(t, firstClient, first) || makeBusy(t, secondClient, second) {
				t.Fatalf("blocking: %t and %t, want only the first", first.isBlocking(), second.isBlocking())
			}
			if end(t, first); !makeBusy(t, secondClient, second) {
				t.Error("the first connection has not released its thread")
			}
		})
	}
}

// TestStreamSurvivesSwitches makes both ends switch while the other direction is in use.
func TestStreamSurvivesSwitches(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2))
	client, server := mustConnect(t, new(Threads))
	sent := make([]byte, 32<<20)
	for i := range sent {
		sent[i] = byte(i>>12 + i)
	}
	results := make(chan error, 4)
	for _, c := range []*Conn{client, server} {
		go func() { _, err := c.Write(sent); results <- err }()
		go func() {
			var got bytes.Buffer
			var err error
			for got.Len() < len(sent) && err == nil {
				_, err = io.CopyN(&got, c, 256<<10)
				if c.mu.Lock(); c.blocking != nil && err == nil {
					err = c.stopBlocking()
				}
				c.mu.Unlock()
				c.startBlocking()
			}
			if err == nil && !bytes.Equal(got.Bytes(), sent) {
				err = errors.New("the data differs")
			}
			results <- err
		}()
	}
	for range cap(results) {
		must(t, <-results)
	}
}

func TestCloseWakesReader(t *testing.T) {
	for name, until := range map[string]func(*testing.T, *Conn){"at once": func(*testing.T, *Conn) {}, "after silence": awaitPolling} {
		t.Run(name, func(t *testing.T) {
			_, server := mustConnect(t, nil)
			server.startBlocking()
			read := make(chan error, 1)
			go func() { _, err := server.Read(make([]byte, 1)); read <- err }()
			until(t, server)
			must(t, server.Close())
			if err := <-read; !errors.Is(err, net.ErrClosed) {
				t.Errorf("got %v, want %v", err, net.ErrClosed)
			}
		})
	}
}

// TestWaitForBytesIsBounded checks that the wait ends although too few bytes arrive, and that a
// single byte wakes later reads again.
func TestWaitForBytesIsBounded(t *testing.T) {
	client, server := mustConnect(t, nil)
	server.startBlocking()
	_, err := client.Write([]byte("x"))
	must(t, errors.Join(err, server.WaitForBytes(bufferSize)))
	must(t, withFD(server.blocking, func(fd int) error {
		lowWater, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVLOWAT)
		if lowWater != 1 {
			t.Errorf("SO_RCVLOWAT = %d, want 1", lowWater)
		}
		return err
	}))
}

func TestDeadlineEndsBlockedWrite(t *testing.T) {
	_, server := mustConnect(t, nil)
	server.startBlocking()
	sent := make([]byte, 32<<20)
	must(t, server.SetWriteDeadline(time.Now().Add(2*blockingTimeout)))
	if n, err := server.Write(sent); !errors.Is(err, os.ErrDeadlineExceeded) || n == len(sent) {
		t.Errorf("Write() to a peer that does not read = %d, %v; want %v", n, err, os.ErrDeadlineExceeded)
	}
}
