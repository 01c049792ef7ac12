package nbd

import "github.com/cairn-storage/cairn/internal/block/export"

// pieceSize is the buffer size for a request that runs without a memory reservation.
const pieceSize = 64 << 10

// maxMemory returns the most memory that the request can use.
func (q request) maxMemory() int64 {
	if q.command == cmdRead || q.command == cmdWrite {
		return export.RequestOverhead + export.BufferSize(int(min(q.length, maxPayload)))
	}
	// Other commands need at most 2*pieceSize bytes: for an extent list and its reply, or for a
	// buffer of zeros.
	return export.RequestOverhead + 2*pieceSize
}

// executeWithSmallBuffer runs a request when the memory budget is exhausted. It uses a small buffer
// and finishes before the next request is read, so the client is slower but gets no error. After an
// error the connection must be closed.
func (c *connection) executeWithSmallBuffer(q request) error {
	defer c.access.Budget.Release(q.inFlightCost())
	c.finishBatch()
	result := c.validateRequest(q)
	if result == codeOK {
		if !c.waitForRateLimit(q) {
			return errClosed
		}
		q.startedAt = c.volume.Now()
		defer c.volume.CountRequest(q.forVolume(), q.startedAt)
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
	payload := c.buffers.Get(pieceSize)
	defer c.buffers.Put(payload)
	var failure error
	for done := uint32(0); done < q.length; done += pieceSize {
		part := request{command: cmdWrite, offset: q.offset + uint64(done), length: min(pieceSize, q.length-done)}
		if done+part.length == q.length {
			part.flags = q.flags // FUA on the last piece makes all pieces durable.
		}
		payload.Length = int(part.length)
		if err := c.readFull(payload.Data()); err != nil {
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
	part := c.buffers.Get(pieceSize)
	defer c.buffers.Put(part)
	forEachPiece := func(use func([]byte) error) error {
		for done := uint32(0); done < q.length; done += pieceSize {
			part.Length = int(min(pieceSize, q.length-done))
			if err := c.readDevice(part.Data(), int64(q.offset)+int64(done)); err != nil {
				return err
			}
			if err := use(part.Data()); err != nil {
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
		c.access.Abort()
	}
}
