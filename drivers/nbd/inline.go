package nbd

import "github.com/cairn-storage/cairn/internal/block/export"

// A connection's reader executes small requests inline if they cannot block. This avoids starting a
// goroutine and lets it batch the replies.

// reserveReplySpace returns the pending replies with spare capacity for length more bytes. It sends
// them first if the buffer is full.
func (c *connection) reserveReplySpace(length int) []byte {
	if len(c.pending)+length > cap(c.pending) {
		if c.sendPendingReplies(); c.pending == nil {
			c.pending = make([]byte, 0, 4*export.MaxInlineSize)
		}
	}
	return c.pending
}

// tryInline adds a request to the batch if it can. The caller must then not release the request.
func (c *connection) tryInline(q request, payload *export.Buffer) bool {
	switch {
	case q.command == cmdFlush:
		return !c.flushes.Push(q)
	case q.length == 0 || q.length > export.MaxInlineSize:
		return false
	case q.command == cmdRead:
		if !c.tryInlineRead(q) {
			c.missed = append(c.missed, q)
		}
		return true
	}
	return q.command == cmdWrite && c.tryInlineWrite(q, payload)
}

// finishBatch repeats the missed reads, and sends the replies. A miss makes the kernel fetch the
// data, so a fast disk has delivered most of it by now. Each other read gets a goroutine.
func (c *connection) finishBatch() {
	for _, q := range c.missed {
		if !c.tryInlineRead(q) {
			c.work.Go(func() {
				c.executeRead(q)
				c.releaseRequest(q, nil)
			})
		}
	}
	c.missed = c.missed[:0]
	c.sendPendingReplies()
}

// tryInlineRead executes and releases a read if all its data is in the page cache, and reports
// whether it did.
func (c *connection) tryInlineRead(q request) bool {
	length := int(q.length)
	b := c.appendDataHeader(c.reserveReplySpace(dataSize+length), q, q.offset, q.length, chunkDone)
	end := len(b) + length
	if !c.volume.TryRead(b[len(b):end], int64(q.offset)) {
		return false
	}
	c.pending = b[:end]
	c.releaseRequest(q, nil)
	return true
}

// tryInlineWrite executes or starts a small write if that needs no waiting. If it returns true, the
// caller must not release the request.
func (c *connection) tryInlineWrite(q request, payload *export.Buffer) bool {
	if q.flags&flagFUA != 0 {
		return false
	}
	isStarted, pending, err := c.volume.TryWrite(c.ctx, payload.Data(), int64(q.offset))
	if !isStarted {
		return false
	}
	if pending != nil {
		c.buffers.Put(payload)
		if c.started.Push(startedWrite{q, pending}) {
			c.work.Go(c.finishStartedWrites)
		}
		return true
	}
	if err != nil {
		c.replyDeviceError(q, err)
	} else {
		c.pending = appendSimpleReply(c.reserveReplySpace(simpleSize), q.cookie, codeOK)
	}
	c.releaseRequest(q, payload)
	return true
}
