package nbd

import "sync/atomic"

const (
	// nodeMemory and volumeMemory bound the requests that run concurrently, with their data.
	nodeMemory   = 256 << 20
	volumeMemory = 96 << 20
	// requestOverhead is the stack of a request's goroutine.
	requestOverhead = 16 << 10
	// piece is the buffer of a request that runs outside these bounds.
	piece = 64 << 10
)

// allowance is memory for requests. It is a part of its parent's.
type allowance struct {
	limit  int64
	parent *allowance
	used   atomic.Int64
}

// reserve never waits: the memory may be held by a stalled client or a disk that hangs.
func (a *allowance) reserve(size int64) bool {
	if a.used.Add(size) <= a.limit && (a.parent == nil || a.parent.reserve(size)) {
		return true
	}
	a.used.Add(-size)
	return false
}

func (a *allowance) release(size int64) {
	for ; a != nil; a = a.parent {
		a.used.Add(-size)
	}
}

// footprint is the most memory that a request holds.
func (q request) footprint() int64 {
	if q.command == cmdRead || q.command == cmdWrite {
		return requestOverhead + smallest<<poolOf(int(min(q.length, maxPayload)))
	}
	return requestOverhead + 2*piece // a list of extents with its reply, or zeros
}

// runSerially runs a request for which no memory is left. The leader runs it in pieces before it
// reads the next one, so the client is slower but gets no error. An error ends the connection.
func (c *connection) runSerially(q request) error {
	defer c.budget.Release(q.cost())
	c.flush()
	refused := c.judge(q)
	switch {
	case refused == codeOK && !c.pace(q):
		return errEnded
	case q.command == cmdWrite:
		return c.writeInPieces(q, refused)
	case refused != codeOK:
		c.refuse(q, refused)
	case q.command == cmdRead && q.length > piece:
		c.readInPieces(q)
	default:
		c.run(q, nil)
	}
	return nil
}

// writeInPieces consumes the complete payload, also of a write that is rejected or fails.
func (c *connection) writeInPieces(q request, refused code) error {
	payload := c.buffers.get(piece)
	defer c.buffers.put(payload)
	var failure error
	for done := uint32(0); done < q.length; done += piece {
		part := request{command: cmdWrite, offset: q.offset + uint64(done), length: min(piece, q.length-done)}
		if done+part.length == q.length {
			part.flags = q.flags // one FUA covers all pieces
		}
		payload.length = int(part.length)
		if err := c.fill(payload.data()); err != nil {
			return err
		}
		if refused == codeOK && failure == nil {
			failure = c.change(part, payload)
		}
	}
	if refused != codeOK {
		c.refuse(q, refused)
	} else {
		c.done(q, failure)
	}
	return nil
}

// readInPieces reads the range twice, because a reply cannot report an error after its header. The
// second pass is served by the page cache.
func (c *connection) readInPieces(q request) {
	part := c.buffers.get(piece)
	defer c.buffers.put(part)
	each := func(use func([]byte) error) error {
		for done := uint32(0); done < q.length; done += piece {
			part.length = int(min(piece, q.length-done))
			if err := c.use(func(d *device) error { return d.read(part.data(), int64(q.offset)+int64(done)) }); err != nil {
				return err
			}
			if err := use(part.data()); err != nil {
				return err
			}
		}
		return nil
	}
	if err := each(func([]byte) error { return nil }); err != nil {
		c.fail(q, err)
		return
	}
	c.sending.Lock()
	defer c.sending.Unlock()
	write := func(p []byte) error {
		_, err := c.conn.Write(p)
		return err
	}
	if write(c.appendDataHeader(nil, q, q.offset, q.length, chunkDone)) != nil || each(write) != nil {
		c.cut()
	}
}
