package movable

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"
)

type streamID [16]byte

// greeting is the first message on a link. The response to a move is the number of bytes that the
// accepting end has read. A new stream gets no response.
type greeting struct {
	ID       streamID
	IsMove   bool
	Service  uint8  // of a new stream
	Received uint64 // bytes that the dialing end has read
}

// Streams opens and accepts the streams of one process.
type Streams struct {
	Timeout time.Duration // limits a greeting and its response

	buffers  bufferPool
	mu       sync.Mutex
	accepted map[acceptedKey]*Conn
}

// acceptedKey includes the peer, so that no other can take a stream over.
type acceptedKey struct {
	peer string
	id   streamID
}

// Dialed is the end that has opened a stream. Only it starts moves.
type Dialed struct {
	*Conn
	id      streamID
	timeout time.Duration
}

// Open starts a stream, and owns the link. The peer's Accept returns service. The stream calls
// onClose when it is closed.
func (s *Streams) Open(first Link, service uint8, onClose func()) (*Dialed, error) {
	hello := greeting{Service: service}
	rand.Read(hello.ID[:])
	if err := greet(first, hello, s.Timeout); err != nil {
		return nil, errors.Join(err, first.Close())
	}
	return &Dialed{newConn(first, &s.buffers, onClose), hello.ID, s.Timeout}, first.SetDeadline(time.Time{})
}

func greet(l Link, hello greeting, timeout time.Duration) error {
	if err := l.SetDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	return binary.Write(l, binary.BigEndian, hello)
}

// Move continues the stream on another link to the same peer, and owns that link. After an error the
// stream is closed, because it is unknown which link the peer uses. Calls must not overlap.
func (d *Dialed) Move(next Link) error {
	received, ok := d.suspend()
	if !ok {
		return next.Close() // The stream was closed meanwhile.
	}
	var peerReceived uint64
	err := greet(next, greeting{ID: d.id, IsMove: true, Received: received}, d.timeout)
	if err == nil {
		err = binary.Read(next, binary.BigEndian, &peerReceived)
	}
	if err != nil {
		_, _ = d.Close(), next.Close() // The cause matters, not the cleanup.
		return fmt.Errorf("stream: cannot move: %w", err)
	}
	d.resume(next, peerReceived)
	return nil
}

// Accept reads the greeting on a link of an authenticated peer, and owns the link. It returns a new
// stream, or nil if the link continues an existing one.
func (s *Streams) Accept(l Link, peer string) (_ *Conn, service uint8, err error) {
	var hello greeting
	if err = l.SetDeadline(time.Now().Add(s.Timeout)); err == nil {
		err = binary.Read(l, binary.BigEndian, &hello)
	}
	if err != nil {
		return nil, 0, errors.Join(err, l.Close())
	}
	key := acceptedKey{peer, hello.ID}
	s.mu.Lock()
	c := s.accepted[key]
	isNew := c == nil && !hello.IsMove
	if isNew {
		if s.accepted == nil {
			s.accepted = make(map[acceptedKey]*Conn)
		}
		c = newConn(l, &s.buffers, func() { s.forget(key) })
		s.accepted[key] = c
	}
	s.mu.Unlock()
	switch {
	case isNew:
		_ = l.SetDeadline(time.Time{}) // A link that fails here also fails to read.
		return c, hello.Service, nil
	case c == nil || !hello.IsMove:
		return nil, 0, errors.Join(errors.New("stream: is unknown"), l.Close())
	}
	return nil, 0, c.acceptMove(l, hello.Received)
}

func (s *Streams) forget(key acceptedKey) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.accepted, key)
}

func (c *Conn) acceptMove(next Link, peerReceived uint64) error {
	received, ok := c.suspend()
	err := io.ErrClosedPipe
	if ok {
		err = binary.Write(next, binary.BigEndian, received)
	}
	if err != nil {
		_, _ = c.Close(), next.Close() // The cause matters, not the cleanup.
		return fmt.Errorf("stream: cannot move: %w", err)
	}
	c.resume(next, peerReceived)
	return nil
}
