// Package connlimit bounds the connections of a port without letting idle ones lock clients out.
//
// A connection is idle until the server acquires it, for a request or an authenticated session.
// An idle connection never causes a new one to be rejected: at the limit, the listener closes the
// oldest idle connection of the address that has the most. Acquired connections are never closed.
// Acquisitions have their own limits, in total and for each client.
package connlimit

import (
	"container/list"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

// grace is how long a connection may be idle before it can be closed. Accept waits meanwhile, so
// a burst of clients queues in the kernel instead of interrupting each other's handshakes.
const grace = 250 * time.Millisecond

// Limits are the limits of one port. All of them must be positive.
type Limits struct {
	Idle      int // maximum number of idle connections (those not acquired by the server)
	Active    int // maximum number of unreleased Acquire calls
	PerClient int // maximum number of unreleased Acquire calls of one client
}

// capToFileLimit lowers the limits so that one port cannot use up the process's file descriptors.
func (l Limits) capToFileLimit(descriptors uint64) Limits {
	share := int(max(2, min(descriptors/8, 1<<30)))
	if l.Active > share {
		l.Active, l.PerClient = share, min(l.PerClient, share/2)
	}
	l.Idle = min(l.Idle, share)
	return l
}

// Listener is a net.Listener whose connections are of type *Conn.
type Listener struct {
	net.Listener
	limits Limits

	mu       sync.Mutex
	idle     list.List // idle *Conn values, oldest first
	idleFrom map[netip.Addr]int
	active   int
	activeOf map[string]int
}

// Listen wraps a listener so that it enforces the connection limits.
func Listen(inner net.Listener, limits Limits) *Listener {
	var files unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &files) == nil {
		limits = limits.capToFileLimit(files.Cur)
	}
	return &Listener{Listener: inner, limits: limits, idleFrom: make(map[netip.Addr]int), activeOf: make(map[string]int)}
}

// Accept implements net.Listener. The new connection is idle.
func (l *Listener) Accept() (net.Conn, error) {
	inner, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c := &Conn{Conn: inner, listener: l}
	if tcp, ok := inner.RemoteAddr().(*net.TCPAddr); ok {
		c.host = tcp.AddrPort().Addr().Unmap()
	}
	for {
		victim, added := l.addOrEvictConn(c)
		switch {
		case added:
			return c, nil
		case victim != nil:
			_ = victim.Conn.Close() // The connection's handler sees an error on its next read.
		default:
			time.Sleep(grace / 25)
		}
	}
}

// addOrEvictConn registers c if there is a free slot. Otherwise it evicts an idle connection and
// returns it for the caller to close. It evicts nothing and returns nil if the chosen connection is
// still within its grace period.
func (l *Listener) addOrEvictConn(c *Conn) (victim *Conn, added bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.idle.Len() < l.limits.Idle {
		l.markIdle(c)
		return nil, true
	}
	maxIdle := 0
	for e := l.idle.Front(); e != nil; e = e.Next() {
		if other := e.Value.(*Conn); l.idleFrom[other.host] > maxIdle {
			victim, maxIdle = other, l.idleFrom[other.host]
		}
	}
	if time.Since(victim.idleSince) < grace {
		return nil, false
	}
	l.removeConn(victim)
	return victim, false
}

func (l *Listener) markIdle(c *Conn) {
	c.element, c.idleSince = l.idle.PushBack(c), time.Now()
	l.idleFrom[c.host]++
}

func (l *Listener) unmarkIdle(c *Conn) {
	if c.element == nil {
		return
	}
	l.idle.Remove(c.element)
	c.element = nil
	decrementCount(l.idleFrom, c.host)
}

func (l *Listener) removeConn(c *Conn) {
	l.unmarkIdle(c)
	c.isClosed = true
}

func decrementCount[K comparable](counts map[K]int, key K) {
	if counts[key]--; counts[key] == 0 {
		delete(counts, key)
	}
}

// Conn is a connection of a Listener. The embedded connection may be used directly for I/O, but
// Close must be called on the Conn.
type Conn struct {
	net.Conn
	listener *Listener
	host     netip.Addr

	// The listener's mutex guards the following fields.
	element   *list.Element // entry in the idle list; nil unless idle
	idleSince time.Time
	refs      int
	isClosed  bool
}

// Close implements net.Conn. Earlier Acquire calls still count against the limits until they are
// released.
func (c *Conn) Close() error {
	c.listener.mu.Lock()
	c.listener.removeConn(c)
	c.listener.mu.Unlock()
	return c.Conn.Close()
}

// NetConn returns the embedded connection.
func (c *Conn) NetConn() net.Conn { return c.Conn }

// Pin exempts the connection from all limits. It is for other nodes of the cluster.
func (c *Conn) Pin() {
	c.listener.mu.Lock()
	defer c.listener.mu.Unlock()
	c.refs++
	c.listener.unmarkIdle(c)
}

// Acquire protects the connection from eviction until release is called, which must happen only
// once. client is the key for the per-client limit, such as an address or a user. Acquire returns
// cairn.ErrUnavailable at a limit or if the connection is closed.
func (c *Conn) Acquire(client string) (release func(), err error) {
	l := c.listener
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case c.isClosed:
		return nil, fmt.Errorf("connection: was closed; connect again: %w", cairn.ErrUnavailable)
	case l.activeOf[client] >= l.limits.PerClient:
		return nil, fmt.Errorf("client %s: has %d requests in progress on this port, which is the limit; try again later: %w",
			client, l.limits.PerClient, cairn.ErrUnavailable)
	case l.active >= l.limits.Active:
		return nil, fmt.Errorf("port: has %d requests in progress, which is the limit; try again later: %w", l.limits.Active, cairn.ErrUnavailable)
	}
	l.active++
	l.activeOf[client]++
	c.refs++
	l.unmarkIdle(c)
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.active--
		decrementCount(l.activeOf, client)
		if c.refs--; c.refs == 0 && !c.isClosed {
			l.markIdle(c)
		}
	}, nil
}
