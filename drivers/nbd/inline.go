package nbd

import "time"

// A connection's reader executes small requests inline if they cannot block. This avoids starting a
// goroutine and lets it batch the replies.

const (
	// maxInlineSize is the largest read or write that the reader executes inline.
	maxInlineSize = 32 << 10
	// A write that takes longer than slowWriteThreshold has waited for the disk instead of only
	// copying into the page cache. The next writes probably will too, so none runs inline for
	// slowWriteCooldown.
	slowWriteThreshold = 10 * time.Millisecond
	slowWriteCooldown  = 100 * time.Millisecond
)

// reserveReplySpace returns the pending replies with spare capacity for length more bytes. It sends
// them first if the buffer is full.
func (c *connection) reserveReplySpace(length int) []byte {
	if len(c.pending)+length > cap(c.pending) {
		if c.sendPendingReplies(); c.pending == nil {
			c.pending = make([]byte, 0, 4*maxInlineSize)
		}
	}
	return c.pending
}

// tryInline adds a request to the batch if it can. The caller must then not release the request.
func (c *connection) tryInline(q request, payload *buffer) bool {
	switch {
	case q.command == cmdFlush:
		return c.flushes.join(q)
	case q.length == 0 || q.length > maxInlineSize:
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
	if !c.volume.device.TryRead(b[len(b):end], int64(q.offset)) {
		return false
	}
	c.pending = b[:end]
	c.releaseRequest(q, nil)
	return true
}

// tryInlineWrite executes or starts a small write unless the volume is quiesced, a recent write was
// slow, or a snapshot needs a copy first. If it returns true, the caller must not release the request.
func (c *connection) tryInlineWrite(q request, payload *buffer) bool {
	v, start := c.volume, time.Now()
	if q.flags&flagFUA != 0 || start.UnixNano() < v.slowUntil.Load() || !v.writers.TryAcquire(1) {
		return false
	}
	// No snapshot can start while this is one of the writers.
	isStarted, pending, err := v.device.TryWrite(c.ctx, payload.data(), int64(q.offset))
	if v.endInlineWrite(start); !isStarted {
		return false
	}
	if pending != nil {
		c.buffers.put(payload)
		if c.started.push(startedWrite{q, pending}) {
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

func (v *volume) endInlineWrite(start time.Time) {
	v.writers.Release(1)
	if now := time.Now(); now.Sub(start) > slowWriteThreshold {
		v.slowUntil.Store(now.Add(slowWriteCooldown).UnixNano())
	}
}
