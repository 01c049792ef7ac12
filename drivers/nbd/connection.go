package nbd

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"sync"
	"sync/atomic"

	"github.com/cairn-storage/cairn/internal/block/export"
	"github.com/cairn-storage/cairn/internal/socket"
)

const (
	// maxInFlight limits the concurrent requests of one connection. Their payloads total at most
	// maxPayload bytes.
	maxInFlight = 128
	// readAhead is the size of the buffer for reading from a client.
	readAhead = 16 << 10
)

// connection is a client connection in the transmission phase. At any time one goroutine is the
// reader: it reads requests and executes those that cannot block.
type connection struct {
	session
	raw     *batchConn // the transport beneath TLS
	in      *bufio.Reader
	buffers *export.Buffers
	// Only the reading goroutine uses its batch, and it finishes the batch before it blocks.
	pending []byte    // replies
	missed  []request // small reads whose data was not cached
	started export.Backlog[startedWrite]
	flushes export.Backlog[request]

	access *export.Session
	ctx    context.Context // that of access
	work   sync.WaitGroup
	// failure is the client's protocol violation, if any. It is valid once work has ended.
	failure error

	sending  sync.Mutex
	clientID atomic.Uint64 // from cmdResume, or 0
}

func newConnection(ctx context.Context, negotiated session, raw *batchConn, b *export.Buffers) *connection {
	c := &connection{session: negotiated, raw: raw, buffers: b, in: bufio.NewReaderSize(negotiated.conn, readAhead)}
	c.access = c.volume.NewSession(ctx, c)
	c.ctx = c.access.Context()
	raw.beforeRead = c.finishBatch
	return c
}

// Interrupt implements export.Host. Closing loses nothing, because the client resends unacknowledged
// requests.
func (c *connection) Interrupt() { _ = c.raw.Close() }

// HasLeft implements export.Host.
func (c *connection) HasLeft() bool { return c.raw.HasPeerClosed() }

// serve handles requests until either side closes the connection, and returns when the last request
// has finished. It returns an error only for a protocol violation.
func (c *connection) serve() error {
	defer c.access.End()
	if !c.access.Start() || c.access.AwaitRevoked() != nil {
		c.access.Abort() // The client's rule or the export was removed meanwhile.
		return nil
	}
	socket.AllowBlocking(c.raw.Conn, nil)
	c.work.Go(c.readRequests)
	c.work.Wait()
	return c.failure
}

// readRequests reads requests and executes those that cannot block. At the first request that may
// block, it starts a new goroutine to continue reading, executes the request itself and returns.
// This keeps a write's payload on the CPU that received it.
func (c *connection) readRequests() {
	q, payload, result, err := c.readUntilBlocking()
	if c.finishBatch(); err != nil {
		if protocolErr, ok := errors.AsType[violation](err); ok {
			c.failure = protocolErr
		}
		return
	}
	c.work.Go(c.readRequests)
	switch {
	case result != codeOK:
		c.replyError(q, result)
	case q.command == cmdFlush:
		c.executeFlushes()
		return
	default:
		c.executeRequest(q, payload)
	}
	c.releaseRequest(q, payload)
}

// readUntilBlocking returns the first request that is invalid or may block. After an error the
// connection must be closed.
func (c *connection) readUntilBlocking() (request, *export.Buffer, code, error) {
	for c.ctx.Err() == nil {
		q, err := c.readRequest()
		if err != nil {
			return q, nil, 0, err
		}
		if !c.volume.Memory.TryReserve(q.maxMemory()) {
			if err := c.executeWithSmallBuffer(q); err != nil {
				return q, nil, 0, err
			}
			continue
		}
		var payload *export.Buffer
		if q.command == cmdWrite {
			payload = c.buffers.Get(int(q.length))
			if err := c.readFull(payload.Data()); err != nil {
				c.releaseRequest(q, payload)
				return q, nil, 0, err
			}
		}
		if result := c.validateRequest(q); result != codeOK {
			return q, payload, result, nil
		}
		if !c.waitForRateLimit(q) {
			c.releaseRequest(q, payload)
			break
		}
		if q.startedAt = c.volume.Now(); !c.tryInline(q, payload) {
			return q, payload, codeOK, nil
		}
	}
	return request{}, nil, 0, errClosed
}

// violation is a protocol error by the client. Network errors and disconnects are not violations.
type violation string

func (v violation) Error() string { return string(v) }

// readRequest reads a request header and waits until the request fits the connection's in-flight
// limit. After an error the connection must be closed.
func (c *connection) readRequest() (request, error) {
	var header [requestSize]byte
	if err := c.readFull(header[:]); err != nil {
		return request{}, err
	}
	q, ok := parseRequest(header[:])
	switch {
	case !ok:
		return q, violation("invalid request magic")
	case q.command == cmdDisconnect:
		return q, io.EOF
	case q.command == cmdWrite && q.length > maxPayload:
		return q, violation("write exceeds the maximum payload size")
	}
	if c.access.Budget.TryAcquire(q.inFlightCost()) {
		return q, nil
	}
	c.finishBatch()
	return q, c.access.Budget.Acquire(c.ctx, q.inFlightCost())
}

// inFlightCost returns how many bytes the request counts against the connection's in-flight limit.
// That is its payload size, but at least a minimum, which limits the number of small requests.
func (q request) inFlightCost() int64 {
	if q.command != cmdRead && q.command != cmdWrite {
		return maxPayload / maxInFlight
	}
	return min(max(maxPayload/maxInFlight, int64(q.length)), maxPayload)
}

// releaseRequest counts a request, and frees its buffer, its memory reservation and its part of the
// connection's in-flight limit.
func (c *connection) releaseRequest(q request, payload *export.Buffer) {
	c.volume.CountRequest(q.forVolume(), q.startedAt)
	if payload != nil {
		c.buffers.Put(payload)
	}
	c.volume.Memory.Release(q.maxMemory())
	c.access.Budget.Release(q.inFlightCost())
}

// readFull fills p from the client.
func (c *connection) readFull(p []byte) error {
	if scratch := c.reserveBatchBuffer(len(p)); scratch != nil {
		defer c.releaseBatchBuffer(scratch)
		return c.raw.readBatched(c.in, p, scratch.Data())
	}
	_, err := io.ReadFull(c.in, p)
	return err
}

// sendPendingReplies sends the replies that the reader has batched.
func (c *connection) sendPendingReplies() {
	if len(c.pending) > 0 {
		c.sendReplies(c.pending)
		c.pending = c.pending[:0]
	}
}

// sendReplies writes one or more complete replies, and aborts the connection if the write fails.
func (c *connection) sendReplies(p []byte) {
	c.sending.Lock()
	defer c.sending.Unlock()
	c.sendRepliesLocked(p)
}

// sendRepliesLocked is sendReplies for a caller that holds c.sending.
func (c *connection) sendRepliesLocked(p []byte) {
	var err error
	if scratch := c.reserveBatchBuffer(len(p)); scratch != nil {
		defer c.releaseBatchBuffer(scratch)
		err = c.raw.out.Send(c.conn, p, scratch.Data())
	} else {
		_, err = c.conn.Write(p)
	}
	if err != nil {
		c.access.Abort()
	}
}

// allowedFlags returns the flags that are valid for a command, apart from FUA, which is always
// valid.
func allowedFlags(c command) (flags uint16, known bool) {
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

// validateRequest returns the error code for an invalid or forbidden request, or codeOK. It does
// not access the device.
func (c *connection) validateRequest(q request) code {
	flags, known := allowedFlags(q.command)
	isWrite := q.command == cmdWrite || q.command == cmdTrim || q.command == cmdWriteZeroes
	size := uint64(c.volume.Settings().Size)
	switch {
	case q.command == cmdResume && q.offset != 0 && q.length == 0:
		return codeOK
	case !known, q.flags&^(flags|flagFUA) != 0, q.flags&flagDF != 0 && !c.structured, q.command == cmdBlockStatus && !c.allocation:
		return codeInvalid
	case isWrite && c.level < export.LevelWrite:
		return codePerm
	case q.command == cmdFlush:
		return codeOK
	case q.offset > size || uint64(q.length) > size-q.offset:
		if isWrite && q.command != cmdTrim {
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

// replyError sends an error reply to a request.
func (c *connection) replyError(q request, result code) {
	if !c.structured {
		c.sendReplies(appendSimpleReply(make([]byte, 0, simpleSize), q.cookie, result))
		return
	}
	b := appendChunkHeader(make([]byte, 0, chunkSize+6), q.cookie, chunkError, chunkDone, 6)
	b = binary.BigEndian.AppendUint32(b, uint32(result))
	c.sendReplies(binary.BigEndian.AppendUint16(b, 0))
}
