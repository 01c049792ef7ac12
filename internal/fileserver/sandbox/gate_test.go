package sandbox

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// connect returns both ends of a connection from the tenant to a port of the sandbox.
func connect(c tenant, s *Sandbox, port string) (client, server net.Conn) {
	c.Helper()
	var listener net.Listener
	must(c, s.network.run(func() (err error) {
		listener, err = net.Listen("tcp", ":"+port)
		return err
	}))
	defer listener.Close()
	client, err := c.dial(serverIP+":"+port, patience)
	must(c, err)
	server, err = listener.Accept()
	must(c, err)
	c.Cleanup(func() { must(c, errors.Join(client.Close(), server.Close())) })
	return client, server
}

func send(t testing.TB, conn net.Conn) {
	t.Helper()
	_, err := conn.Write([]byte{1})
	must(t, err)
}

func receive(conn net.Conn, timeout time.Duration) error {
	if err := conn.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	_, err := io.ReadFull(conn, make([]byte, 1))
	return err
}

// TestNativeGate blocks the goroutine that renews the gate, as SIGSTOP of the node would.
func TestNativeGate(t *testing.T) {
	if runIsolated(t) {
		return
	}
	const lease = 2 * time.Second
	f := newFixture(t)
	var running sync.RWMutex
	f.host.config.Lease = func() time.Duration {
		running.RLock()
		defer running.RUnlock()
		return lease
	}
	var verify atomic.Value
	verify.Store(func() error { return nil })
	spec := newSpec("server", flat("a"))
	spec.Verify = func(context.Context) error { return verify.Load().(func() error)() }
	c, s := f.newTenant(spec.Segment), f.start(spec)
	c.waitForAnswer(true)
	client, server := connect(c, s, "1000")

	running.Lock()
	<-time.After(lease) // The kernel must close the gate by now.
	for _, address := range []string{serverIP, serverIP6} {
		if c.isAnswered(address) {
			t.Errorf("%s is answered after the lease has expired", address)
		}
	}
	send(t, server)

	// Neither a failed verification opens the gate, nor one that outlasts its ticket.
	verify.Store(func() error { return cairn.ErrStale })
	running.Unlock()
	waitForCheck(t, s, cairn.ErrStale)
	verify.Store(func() error { <-time.After(lease / 3); return nil })
	waitForCheck(t, s, errExpired)
	if c.isAnswered(serverIP) {
		t.Error("the gate opened without a timely verification")
	}

	// The announcements correct the neighbors' caches.
	must(t, c.run(func() error {
		return ip("neighbor replace "+serverIP+" dev client lladdr 02:00:00:00:00:01 nud stale", "neighbor replace "+serverIP6+" dev client lladdr 02:00:00:00:00:01 nud stale")
	}))
	verify.Store(func() error { return nil })
	waitForCheck(t, s, nil)
	eventually(t, func() error {
		neighbors, err := c.routes.NeighList(0, 0)
		updated := 0
		for _, n := range neighbors {
			if address := n.IP.String(); (address == serverIP || address == serverIP6) && n.HardwareAddr.String() == DeriveMAC(spec.ID).String() {
				updated++
			}
		}
		if updated != 2 {
			return errors.Join(errors.New("the addresses were not announced"), err)
		}
		return nil
	})
	send(t, client)
	if err := receive(client, patience); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the reply from behind the closed gate: %v; want a reset", err)
	}
}

func waitForCheck(t *testing.T, s *Sandbox, want error) {
	t.Helper()
	eventually(t, func() error {
		if err := s.Check(t.Context()); !errors.Is(err, want) {
			return errors.Join(errors.New("unexpected result of Check"), err)
		}
		return nil
	})
}

func TestNativeRevokedLease(t *testing.T) {
	if runIsolated(t) {
		return
	}
	f := newFixture(t)
	f.lease.Store(int64(time.Hour))
	c, s := f.newTenant(flat("a")), f.start(newSpec("server", flat("a")))
	c.waitForAnswer(true)
	f.lease.Store(0)
	c.waitForAnswer(false)
	expectError(t, s.Check(t.Context()), cairn.ErrUnavailable, "no lease")
	f.lease.Store(int64(time.Hour))
	c.waitForAnswer(true)
}

func TestNativeWithhold(t *testing.T) {
	if runIsolated(t) {
		return
	}
	f := newFixture(t)
	s, other := f.start(newSpec("a", flat("a"))), f.start(newSpec("b", flat("b")))
	client, server := connect(f.newTenant(flat("a")), s, "2049")
	otherClient, otherServer := connect(f.newTenant(flat("b")), other, "2049")
	withhold := func(limit time.Duration) func(context.Context) error {
		release, err := s.Exporter(cairn.ProtocolNFS).(drivers.Withholder).Withhold(t.Context(), limit)
		must(t, err)
		return release
	}
	first, second := withhold(patience), withhold(patience)
	must(t, first(t.Context()))
	send(t, server)
	send(t, otherServer)
	must(t, receive(otherClient, patience))
	if err := receive(client, 300*time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a reply during the pause: %v", err)
	}
	must(t, second(t.Context()))
	must(t, receive(client, patience))

	release := withhold(100 * time.Millisecond)
	send(t, server)
	must(t, receive(client, patience))
	expectError(t, release(t.Context()), cairn.ErrTimeout, "resumed early")
}
