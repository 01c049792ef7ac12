package mirror

import (
	"context"
	"io"
	"net"
	"os"
	"slices"
	"syscall"
	"time"
)

// segment is data on its way. Without data, it ends the stream.
type segment struct {
	data    []byte
	arrival time.Time
}

// simConn is one end of a connection. Like TCP, it delivers a prefix of what was sent.
type simConn struct {
	net.Conn // nil: the engine needs no addresses
	owner    *process
	other    *simConn
	incoming []segment
	wake     chan struct{}
	deadline time.Time
	isClosed bool
	isCut    bool // whether further incoming data is lost
	// busyUntil is when the data that was written will have arrived, if the bandwidth is limited.
	busyUntil time.Time
}

// connect returns both ends of a new connection. The world is locked.
func connect(from, to *process) (client, server *simConn) {
	client = &simConn{owner: from, wake: make(chan struct{}, 1)}
	server = &simConn{owner: to, wake: make(chan struct{}, 1), other: client}
	client.other = server
	from.conns, to.conns = append(from.conns, client), append(to.conns, server)
	return client, server
}

func (c *simConn) Read(p []byte) (int, error) {
	defer c.owner.lock()()
	for {
		wakeAt := c.deadline
		switch {
		case c.isClosed:
			return 0, net.ErrClosed
		case !c.deadline.IsZero() && !time.Now().Before(c.deadline):
			return 0, os.ErrDeadlineExceeded
		case len(c.incoming) > 0:
			arrival := c.incoming[0].arrival
			if stall := c.other.owner.stallsUntil[c.owner.index]; stall.After(arrival) {
				arrival = stall
			}
			if !time.Now().Before(arrival) {
				return c.take(p)
			}
			if wakeAt.IsZero() || arrival.Before(wakeAt) {
				wakeAt = arrival
			}
		}
		var timeout <-chan time.Time
		if !wakeAt.IsZero() {
			timeout = time.After(time.Until(wakeAt))
		}
		c.owner.mu.Unlock()
		select {
		case <-c.wake:
		case <-timeout:
		}
		c.owner.mu.Lock()
	}
}

func (c *simConn) take(p []byte) (int, error) {
	first := &c.incoming[0]
	if first.data == nil {
		return 0, io.EOF
	}
	n := copy(p, first.data)
	if first.data = first.data[n:]; len(first.data) == 0 {
		c.incoming = c.incoming[1:]
	}
	return n, nil
}

func (c *simConn) Write(p []byte) (int, error) {
	defer c.owner.lock()()
	if c.isClosed {
		return 0, net.ErrClosed
	}
	delay := c.owner.randomDelay(c.owner.netDelay)
	if rate := c.other.owner.bandwidth; rate != 0 {
		delay = max(0, time.Until(c.busyUntil)) + time.Duration(len(p))*time.Second/time.Duration(rate)
		c.busyUntil = time.Now().Add(delay)
	}
	if c.owner.maxFrame != 0 && len(p) > c.owner.maxFrame {
		c.other.isCut = true
	}
	c.owner.record(p)
	c.other.deliver(slices.Clone(p), delay+c.other.owner.latency)
	return len(p), nil
}

func (c *simConn) deliver(data []byte, delay time.Duration) {
	if !c.isCut {
		c.incoming = append(c.incoming, segment{data, time.Now().Add(delay)})
		c.isCut = data == nil
		signal(c.wake)
	}
}

// cut loses some of the incoming data. The reader notices that after a delay.
func (c *simConn) cut(delay time.Duration) {
	if !c.isCut {
		c.incoming = c.incoming[:c.owner.rng.IntN(len(c.incoming)+1)]
		c.deliver(nil, delay)
	}
}

func (c *simConn) Close() error {
	defer c.owner.lock()()
	c.closeLocked()
	return nil
}

func (c *simConn) closeLocked() {
	c.isClosed = true
	c.owner.conns = slices.DeleteFunc(c.owner.conns, func(other *simConn) bool { return other == c })
	signal(c.wake)
	c.other.deliver(nil, c.owner.randomDelay(c.owner.netDelay))
}

func (c *simConn) SetWriteDeadline(time.Time) error { return nil } // Writes never block.

func (c *simConn) SetDeadline(t time.Time) error {
	defer c.owner.lock()()
	c.deadline = t
	return nil
}

func (p *process) Dial(_ context.Context, peer Peer) (net.Conn, error) {
	p.delay(p.netDelay)
	defer p.lock()()
	to := p.nodeOf(peer.Replica).running
	if p.isDead || to == nil {
		return nil, syscall.ECONNREFUSED
	}
	client, server := connect(p, to)
	// The primary gets the reason for a rejected stream too.
	p.tasks.Go(func() { _ = Accept(to.ctx, server, to) })
	return client, nil
}
