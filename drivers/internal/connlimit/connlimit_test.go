package connlimit

import (
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
)

// fakeConn is a connection that records whether it was closed.
type fakeConn struct {
	net.Conn
	address  *net.TCPAddr
	isClosed bool
}

func (p *fakeConn) RemoteAddr() net.Addr { return p.address }
func (p *fakeConn) Close() error         { p.isClosed = true; return nil }

type fakeListener struct {
	net.Listener
	next *fakeConn
}

func (p *fakeListener) Accept() (net.Conn, error) { return p.next, nil }

func acceptFrom(t *testing.T, l *Listener, host string) *Conn {
	t.Helper()
	l.Listener.(*fakeListener).next = &fakeConn{address: &net.TCPAddr{IP: net.ParseIP(host)}}
	conn, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	return conn.(*Conn)
}

func isClosed(c *Conn) bool { return c.Conn.(*fakeConn).isClosed }

func TestConnectionFloodEvictsOnlyIdleConnectionsOfSameAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := Listen(&fakeListener{}, Limits{Idle: 8, Active: 2, PerClient: 2})
		other, pinned, busy := acceptFrom(t, l, "127.0.0.2"), acceptFrom(t, l, "127.0.0.1"), acceptFrom(t, l, "127.0.0.1")
		pinned.Pin()
		release, err := busy.Acquire("a")
		if err != nil {
			t.Fatal(err)
		}
		var flood []*Conn
		for range 1000 {
			flood = append(flood, acceptFrom(t, l, "127.0.0.1"))
		}
		for i, c := range flood {
			if want := i < len(flood)-7; isClosed(c) != want {
				t.Fatalf("connection %d: closed is %v", i, isClosed(c))
			}
		}
		if isClosed(other) || isClosed(pinned) || isClosed(busy) {
			t.Errorf("closed: other address %v, pinned %v, acquired %v", isClosed(other), isClosed(pinned), isClosed(busy))
		}
		release()
		for range 8 {
			acceptFrom(t, l, "127.0.0.1")
		}
		if _, err := busy.Acquire("a"); !isClosed(busy) || err == nil {
			t.Errorf("a released connection was not evicted: %v", err)
		}
	})
}

func TestNewConnectionHasTimeForItsHandshake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, start := Listen(&fakeListener{}, Limits{Idle: 1, Active: 1, PerClient: 1}), time.Now()
		acceptFrom(t, l, "127.0.0.1")
		acceptFrom(t, l, "127.0.0.1")
		if waited := time.Since(start); waited != grace {
			t.Errorf("evicted after %v, want %v", waited, grace)
		}
	})
}

func TestAcquireEnforcesTotalAndPerClientLimits(t *testing.T) {
	l := Listen(&fakeListener{}, Limits{Idle: 1, Active: 3, PerClient: 2})
	c := acceptFrom(t, l, "127.0.0.1")
	var releases []func()
	for i, step := range []struct {
		client string
		want   error
	}{{"a", nil}, {"a", nil}, {"a", cairn.ErrUnavailable}, {"b", nil}, {"c", cairn.ErrUnavailable}} {
		release, err := c.Acquire(step.client)
		if !errors.Is(err, step.want) {
			t.Fatalf("step %d: %v, want %v", i, err, step.want)
		} else if err == nil {
			releases = append(releases, release)
		}
	}
	_ = c.Close()
	for _, release := range releases {
		release()
	}
	if left := l.active + len(l.activeOf) + len(l.idleFrom) + l.idle.Len(); left != 0 {
		t.Errorf("%d entries are left", left)
	}
}

func TestLimitsAreCappedByFileDescriptorLimit(t *testing.T) {
	limits := Limits{Idle: 1024, Active: 2048, PerClient: 1024}
	for descriptors, want := range map[uint64]Limits{1024: {128, 128, 64}, 1 << 20: limits, ^uint64(0): limits} {
		if got := limits.capToFileLimit(descriptors); got != want {
			t.Errorf("%d descriptors: %+v, want %+v", descriptors, got, want)
		}
	}
}
