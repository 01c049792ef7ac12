// Package movable provides a stream that can change its TCP connection, called its link, without
// losing or repeating a byte. Each end retains what it has sent until the other has read it.
//
// The stream never reconnects by itself. An error of the current link is an error of the stream, so
// its user notices a dead peer as early as on a plain connection.
package movable

import (
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"sync"
	"time"
)

// A frame has the length of its payload (32 bits), the number of bytes that its sender has read (64
// bits), and the payload.
const (
	headerSize = 12
	// ackEvery is how many bytes an end reads before it acknowledges them without a payload.
	ackEvery = 128 << 10
)

// Link is an authenticated connection.
type Link interface {
	net.Conn
	ConnectionState() tls.ConnectionState
}

// Conn is one end of a stream. Calls of Read must not overlap.
type Conn struct {
	onClose func()
	// writing is a lock for the writes to a link, and for the following two fields.
	writing  chan struct{}
	retained retention
	ack      [headerSize]byte

	mu      sync.Mutex
	resumed sync.Cond // signals the end of a move
	link    *link
	// While isMoving is set, nothing counts that the link returns.
	isMoving, isClosed          bool
	received, announced         uint64 // bytes that Read has returned; as many as the peer was told
	confirmed                   uint64 // bytes that the peer has read
	writers                     int    // calls of Write in progress
	readDeadline, writeDeadline time.Time
}

// link is a Link with the position of the stream on it.
type link struct {
	Link
	sent uint64 // offset of the next byte to send; Conn.writing guards it

	header       [headerSize]byte
	filled, left int // bytes read of the header; unread bytes of the payload
}

func newConn(first Link, buffers *bufferPool, onClose func()) *Conn {
	c := &Conn{onClose: onClose, writing: make(chan struct{}, 1), retained: retention{buffers: buffers}, link: &link{Link: first}}
	c.resumed.L = &c.mu
	return c
}

// read returns a part of a payload, or the count in the next header. It can continue after a timeout.
func (l *link) read(p []byte) (n int, confirmed uint64, err error) {
	if l.left > 0 {
		n, err = l.Read(p[:min(len(p), l.left)])
		l.left -= n
		return n, 0, err
	}
	n, err = io.ReadFull(l, l.header[l.filled:])
	if l.filled += n; err != nil {
		return 0, 0, err
	}
	l.filled, l.left = 0, int(binary.BigEndian.Uint32(l.header[:]))
	return 0, binary.BigEndian.Uint64(l.header[4:]), nil
}

// awaitLink returns the current link, after a move that is in progress.
func (c *Conn) awaitLink() (*link, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.isMoving && !c.isClosed {
		c.resumed.Wait()
	}
	if c.isClosed {
		return nil, net.ErrClosed
	}
	return c.link, nil
}

// isCurrent reports whether the results of the link count. c.mu is held.
func (c *Conn) isCurrent(l *link) bool { return l == c.link && !c.isMoving }

func (c *Conn) Read(p []byte) (int, error) {
	for len(p) > 0 {
		l, err := c.awaitLink()
		if err != nil {
			return 0, err
		}
		n, confirmed, err := l.read(p)
		if !c.recordRead(l, n, confirmed) {
			continue // The peer repeats these bytes on the next link.
		}
		if confirmed > 0 {
			select {
			case c.writing <- struct{}{}:
				c.releaseConfirmed()
				<-c.writing
			default: // The next write or acknowledgement releases them.
			}
		}
		if n > 0 || err != nil {
			return n, err
		}
	}
	return 0, nil
}

func (c *Conn) recordRead(l *link, n int, confirmed uint64) (counts bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.isCurrent(l) {
		return false
	}
	before := c.received - c.announced
	c.received, c.confirmed = c.received+uint64(n), max(c.confirmed, confirmed)
	if before < ackEvery && before+uint64(n) >= ackEvery {
		go c.sendPending() // Two readers that wait for their writes could block each other.
	}
	return true
}

// releaseConfirmed drops what the peer has read. c.writing is held.
func (c *Conn) releaseConfirmed() {
	c.mu.Lock()
	confirmed := c.confirmed
	c.mu.Unlock()
	c.retained.release(confirmed)
}

func (c *Conn) Write(p []byte) (n int, err error) {
	c.countWriter(1)
	defer c.countWriter(-1)
	c.writing <- struct{}{}
	defer func() { <-c.writing }()
	for n < len(p) {
		c.releaseConfirmed()
		added := c.retained.add(p[n:])
		if err := c.flush(); err != nil {
			return n, err
		}
		n += added
	}
	return n, nil
}

// sendPending sends an acknowledgement, and what a new link has yet to carry.
func (c *Conn) sendPending() {
	c.writing <- struct{}{}
	defer func() { <-c.writing }()
	_ = c.flush() // The next Read or Write fails too.
}

// flush sends all that is due, on whichever link is current. c.writing is held.
func (c *Conn) flush() error {
	for {
		l, err := c.awaitLink()
		if err != nil {
			return err
		}
		frame, err := c.nextFrame(l)
		if err != nil {
			_ = c.Close() // The stream has a gap, so it must not continue.
			return err
		}
		if frame == nil {
			return nil
		}
		_, err = l.Write(frame)
		l.sent += uint64(len(frame) - headerSize)
		c.mu.Lock()
		hasFailed := err != nil && c.isCurrent(l)
		c.mu.Unlock()
		if hasFailed {
			return err
		}
	}
}

// nextFrame returns nil if nothing is due. c.writing is held.
func (c *Conn) nextFrame(l *link) ([]byte, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	frame := c.ack[:]
	switch {
	case !c.isCurrent(l):
		return nil, nil // The end of the move sends what is due.
	case l.sent != c.retained.end:
		if frame = c.retained.frameFrom(l.sent); frame == nil {
			return nil, fmt.Errorf("stream: the peer continues at byte %d, which is not retained", l.sent)
		}
	case c.received-c.announced < ackEvery:
		return nil, nil
	}
	binary.BigEndian.PutUint32(frame, uint32(len(frame)-headerSize))
	binary.BigEndian.PutUint64(frame[4:], c.received)
	c.announced = c.received
	return frame, nil
}

// suspend starts a move, and returns how many bytes this end has read. The caller must then call
// resume or Close. The old link stays open, because the peer may still take its end for an error.
func (c *Conn) suspend() (received uint64, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isClosed || c.isMoving {
		return 0, false
	}
	c.isMoving, c.announced = true, c.received
	return c.received, true
}

// resume continues on a new link, from which the peer expects the bytes after peerReceived.
func (c *Conn) resume(next Link, peerReceived uint64) {
	c.mu.Lock()
	unused := next
	if !c.isClosed {
		unused, c.link, c.isMoving = c.link.Link, &link{Link: next, sent: peerReceived}, false
		c.confirmed = max(c.confirmed, peerReceived)
		_ = next.SetReadDeadline(c.readDeadline) // A link that fails here also fails to read.
		_ = c.applyWriteDeadline()
		c.resumed.Broadcast()
	}
	c.mu.Unlock()
	_ = unused.Close() // Nothing depends on this link any longer.
	go c.sendPending()
}

func (c *Conn) countWriter(change int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.writers += change; !c.writeDeadline.IsZero() {
		_ = c.applyWriteDeadline() // A link that fails here also fails to write.
	}
}

// applyWriteDeadline sets the deadline only during Write, because an expired one would break the
// link at the next acknowledgement. c.mu is held.
func (c *Conn) applyWriteDeadline() error {
	if c.writers == 0 {
		return c.link.SetWriteDeadline(time.Time{})
	}
	return c.link.SetWriteDeadline(c.writeDeadline)
}

// SetDeadline implements net.Conn. A move may exceed a deadline by its own timeout.
func (c *Conn) SetDeadline(t time.Time) error {
	if err := c.SetReadDeadline(t); err != nil {
		return err
	}
	return c.SetWriteDeadline(t)
}

// SetReadDeadline implements net.Conn.
func (c *Conn) SetReadDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.readDeadline = t
	return c.link.SetReadDeadline(t)
}

// SetWriteDeadline implements net.Conn.
func (c *Conn) SetWriteDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.writeDeadline = t
	return c.applyWriteDeadline()
}

// Close implements net.Conn.
func (c *Conn) Close() error {
	c.mu.Lock()
	wasClosed, l := c.isClosed, c.link
	c.isClosed = true
	c.resumed.Broadcast()
	c.mu.Unlock()
	if wasClosed {
		return net.ErrClosed
	}
	c.onClose()
	return l.Close()
}

func (c *Conn) current() Link {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.link.Link
}

// NetConn returns the current link.
func (c *Conn) NetConn() net.Conn { return c.current() }

// LocalAddr implements net.Conn.
func (c *Conn) LocalAddr() net.Addr { return c.current().LocalAddr() }

// RemoteAddr implements net.Conn.
func (c *Conn) RemoteAddr() net.Addr { return c.current().RemoteAddr() }

// ConnectionState returns the state of the current link. All links have the same peer.
func (c *Conn) ConnectionState() tls.ConnectionState { return c.current().ConnectionState() }
