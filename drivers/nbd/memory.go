package nbd

import "sync/atomic"

const (
	// nodeMemory and volumeMemory limit the memory of concurrent requests, including their
	// payloads.
	nodeMemory   = 256 << 20
	volumeMemory = 96 << 20
	// requestOverhead accounts for the stack of a request's goroutine.
	requestOverhead = 16 << 10
	// pieceSize is the buffer size for a request that runs without a memory reservation.
	pieceSize = 64 << 10
)

// memoryBudget limits the memory of requests. Reservations also count against its parent.
type memoryBudget struct {
	limit  int64
	parent *memoryBudget
	used   atomic.Int64
}

// tryReserve reserves size bytes if they are available. It never waits, because a stalled client or
// a hung disk may hold the memory.
func (a *memoryBudget) tryReserve(size int64) bool {
	if a.used.Add(size) <= a.limit && (a.parent == nil || a.parent.tryReserve(size)) {
		return true
	}
	a.used.Add(-size)
	return false
}

func (a *memoryBudget) release(size int64) {
	for ; a != nil; a = a.parent {
		a.used.Add(-size)
	}
}

// maxMemory returns the most memory that the request can use.
func (q request) maxMemory() int64 {
	if q.command == cmdRead || q.command == cmdWrite {
		return requestOverhead + minBufferSize<<sizeClass(int(min(q.length, maxPayload)))
	}
	// Other commands need at most 2*pieceSize bytes: for an extent list and its reply, or for a
	// buffer of zeros.
	return requestOverhead + 2*pieceSize
}

// executeWithSmallBuffer runs a request when the memory budget is exhausted. It uses a small buffer
// and finishes before the next request is read, so the client is slower but gets no error. After an
// error the connection must be closed.
func (c *connection) executeWithSmallBuffer(q request) error {
	defer c.budget.Release(q.inFlightCost())
	c.finishBatch()
	result := c.validateRequest(q)
	if result == codeOK {
		if !c.waitForRateLimit(q) {
			return errClosed
		}
		c.volume.startRequest(&q)
		defer c.volume.countRequest(q)
	}
	switch {
	case q.command == cmdWrite:
		return c.writeInPieces(q, result)
	case result != codeOK:
		c.replyError(q, result)
	case q.command == cmdRead && q.length > pieceSize:
		c.readInPieces(q)
	default:
		c.executeRequest(q, nil)
	}
	return nil
}

// writeInPieces executes a write through a small buffer. It consumes the complete payload even if
// the write is rejected or fails.
func (c *connection) writeInPieces(q request, result code) error {
	payload := c.buffers.get(pieceSize)
	defer c.buffers.put(payload)
	var failure error
	for done := uint32(0); done < q.length; done += pieceSize {
		part := request{command: cmdWrite, offset: q.offset + uint64(done), length: min(pieceSize, q.length-done)}
		if done+part.length == q.length {
			part.flags = q.flags // FUA on the last piece makes all pieces durable.
		}
		payload.length = int(part.length)
		if err := c.readFull(payload.data()); err != nil {
			return err
		}
		if result == codeOK && failure == nil {
			failure = c.executeWrite(part, payload)
		}
	}
	if result != codeOK {
		c.replyError(q, result)
	} else {
		c.replyResult(q, failure)
	}
	return nil
}

// readInPieces executes a read through a small buffer. It reads the range twice, because a reply
// cannot report an error after its header. The page cache serves the second read.
func (c *connection) readInPieces(q request) {
	part := c.buffers.get(pieceSize)
	defer c.buffers.put(part)
	forEachPiece := func(use func([]byte) error) error {
		for done := uint32(0); done < q.length; done += pieceSize {
			part.length = int(min(pieceSize, q.length-done))
			if err := c.readDevice(part.data(), int64(q.offset)+int64(done)); err != nil {
				return err
			}
			if err := use(part.data()); err != nil {
				return err
			}
		}
		return nil
	}
	if err := forEachPiece(func([]byte) error { return nil }); err != nil {
		c.replyDeviceError(q, err)
		return
	}
	c.sending.Lock()
	defer c.sending.Unlock()
	write := func(p []byte) error {
		_, err := c.conn.Write(p)
		return err
	}
	if write(c.appendDataHeader(nil, q, q.offset, q.length, chunkDone)) != nil || forEachPiece(write) != nil {
		c.abort()
	}
}
