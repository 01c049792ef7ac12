package nbd

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync"

	"golang.org/x/sync/semaphore"
)

const (
	// inProgress bounds the requests of one connection that run side by side; so does what they carry, which is at most maxPayload.
	inProgress = 128
	// readAhead is how much of what a client has sent is taken at once.
	readAhead = 16 << 10
)

// connection is one client in the transmission phase. One of its goroutines leads: it reads the requests and answers those that need no wait.
type connection struct {
	agreement
	raw     net.Conn // below TLS
	in      *bufio.Reader
	buffers *buffers
	// ready are answers that only the leader has: it sends them before it waits for anything.
	ready  []byte
	budget *semaphore.Weighted

	ctx   context.Context // ends when the connection is cut
	end   context.CancelFunc
	work  sync.WaitGroup
	ended chan struct{} // closed when no request is in progress and none will be
	// failure is what the client did wrong, when ended is closed.
	failure error

	sending sync.Mutex
}

func newConnection(ctx context.Context, agreed agreement, raw net.Conn, b *buffers) *connection {
	c := &connection{
		agreement: agreed, raw: raw, buffers: b, in: bufio.NewReaderSize(agreed.conn, readAhead),
		budget: semaphore.NewWeighted(maxPayload), ended: make(chan struct{}),
	}
	c.ctx, c.end = context.WithCancel(ctx)
	return c
}

// cut ends the connection without waiting for what is in progress.
func (c *connection) cut() {
	c.end()
	_ = c.raw.Close() // whatever was not sent the client asks for again
}

// serve answers requests until the client or we end the connection, and returns when the last one is done. Its error says what the client did
// wrong.
func (c *connection) serve() error {
	defer close(c.ended)
	defer c.end()
	c.work.Go(c.lead)
	c.work.Wait()
	return c.failure
}

// lead reads requests, until one takes longer: then another goroutine leads on, and this one ends with that request. So what a client writes
// stays with the processor that has received it.
func (c *connection) lead() {
	for c.ctx.Err() == nil {
		q, err := c.receive()
		if err != nil {
			var broken violation
			if errors.As(err, &broken) {
				c.failure = broken
			}
			return
		}
		if !c.volume.memory.reserve(q.footprint()) {
			if c.runSerially(q) != nil {
				return
			}
			continue
		}
		var payload *buffer
		if q.command == cmdWrite {
			payload = c.buffers.get(int(q.length))
			if c.fill(payload.data()) != nil {
				c.release(q, payload)
				return
			}
		}
		refused := c.judge(q)
		if refused == codeOK && !c.pace(q) {
			c.release(q, payload)
			return
		}
		if refused == codeOK && (q.command == cmdRead && c.readNow(q) || q.command == cmdWrite && c.writeNow(q, payload)) {
			c.release(q, payload)
			continue
		}
		c.flush()
		c.work.Go(c.lead)
		if refused != codeOK {
			c.refuse(q, refused)
		} else {
			c.run(q, payload)
		}
		c.release(q, payload)
		return
	}
}

// violation is a breach of the protocol. Everything else that ends a connection is the network's, or the client's right.
type violation string

func (v violation) Error() string { return string(v) }

// receive reads the header of a request, and waits until the connection's budget has room for it.
// An error is the end of the connection.
func (c *connection) receive() (request, error) {
	var header [requestSize]byte
	if err := c.fill(header[:]); err != nil {
		return request{}, err
	}
	q, ok := parseRequest(header[:])
	switch {
	case !ok:
		return q, violation("no request where one has to begin")
	case q.command == cmdDisconnect:
		c.flush()
		return q, io.EOF
	case q.command == cmdWrite && q.length > maxPayload:
		return q, violation("a write that is larger than it may be")
	}
	if c.budget.TryAcquire(q.cost()) {
		return q, nil
	}
	c.flush()
	return q, c.budget.Acquire(c.ctx, q.cost())
}

// cost is the part of a connection's budget that a request takes: its data, and for many short ones their number.
func (q request) cost() int64 {
	if q.command != cmdRead && q.command != cmdWrite {
		return maxPayload / inProgress
	}
	return min(max(maxPayload/inProgress, int64(q.length)), maxPayload)
}

// release gives back what a request has taken.
func (c *connection) release(q request, payload *buffer) {
	if payload != nil {
		c.buffers.put(payload)
	}
	c.volume.memory.release(q.footprint())
	c.budget.Release(q.cost())
}

// fill reads what the client sends. Before it waits for that, the client gets the answers that are ready.
func (c *connection) fill(p []byte) error {
	if c.in.Buffered() < len(p) {
		c.flush()
	}
	_, err := io.ReadFull(c.in, p)
	return err
}

// flush sends the answers of the leader.
func (c *connection) flush() {
	if len(c.ready) > 0 {
		c.send(c.ready)
		c.ready = c.ready[:0]
	}
}

// send writes whole answers.
func (c *connection) send(p []byte) {
	c.sending.Lock()
	defer c.sending.Unlock()
	if _, err := c.conn.Write(p); err != nil {
		c.cut()
	}
}

// flagsOf are the flags that a command may have, besides FUA, which all may.
func flagsOf(c command) (flags uint16, known bool) {
	switch c {
	case cmdRead:
		return flagDF, true
	case cmdWriteZeroes:
		return flagNoHole | flagFastZero, true
	case cmdBlockStatus:
		return flagReqOne, true
	}
	return 0, c == cmdWrite || c == cmdFlush || c == cmdTrim || c == cmdCache
}

// judge says what is wrong with a request, as far as that does not depend on the device.
func (c *connection) judge(q request) code {
	flags, known := flagsOf(q.command)
	changes := q.command == cmdWrite || q.command == cmdTrim || q.command == cmdWriteZeroes
	size := uint64(c.volume.terms.Load().size)
	switch {
	case !known, q.flags&^(flags|flagFUA) != 0, q.flags&flagDF != 0 && !c.structured, q.command == cmdBlockStatus && !c.allocation:
		return codeInvalid
	case changes && c.level < levelWrite:
		return codePerm
	case q.command == cmdFlush:
		return codeOK
	case q.offset > size || uint64(q.length) > size-q.offset:
		if changes && q.command != cmdTrim {
			return codeNoSpace
		}
		return codeInvalid
	case q.command == cmdRead && q.length > maxPayload:
		if c.structured {
			return codeOverflow
		}
		return codeInvalid
	case q.command == cmdBlockStatus && q.length == 0:
		return codeInvalid
	}
	return codeOK
}

// refuse answers a request with an error.
func (c *connection) refuse(q request, result code) {
	if !c.structured {
		c.send(appendSimple(make([]byte, 0, simpleSize), q.cookie, result))
		return
	}
	b := appendChunk(make([]byte, 0, chunkSize+6), q.cookie, chunkError, chunkDone, 6)
	b = binary.BigEndian.AppendUint32(b, uint32(result))
	c.send(binary.BigEndian.AppendUint16(b, 0))
}
