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

// tryInlineRead executes a small read if all its data is in the page cache, and reports whether it
// did.
func (c *connection) tryInlineRead(q request) bool {
	length := int(q.length)
	if length == 0 || length > maxInlineSize {
		return false
	}
	b := c.appendDataHeader(c.reserveReplySpace(dataSize+length), q, q.offset, q.length, chunkDone)
	end := len(b) + length
	if !c.volume.readCached(b[len(b):end], int64(q.offset)) {
		return false
	}
	c.pending = b[:end]
	return true
}

// tryInlineWrite executes or starts a small write unless the volume is quiesced, a recent write was
// slow, or a snapshot needs a copy first. If it returns true, the caller must not release the request.
func (c *connection) tryInlineWrite(q request, payload *buffer) bool {
	v, start := c.volume, time.Now()
	if q.length == 0 || q.length > maxInlineSize || q.flags&flagFUA != 0 || start.UnixNano() < v.slowUntil.Load() || !v.writers.TryAcquire(1) {
		return false
	}
	// Test this as one of the writers, so that no snapshot can start before the write.
	if !v.device.isPrepared(int64(q.offset), int64(q.length)) || v.checkLeaseAndEpoch() != nil {
		v.writers.Release(1)
		return false
	}
	if primary := v.device.primary; primary != nil {
		defer v.endInlineWrite(start)
		return c.tryStartMirroredWrite(primary, q, payload)
	}
	err := v.device.write(payload.data(), int64(q.offset))
	v.endInlineWrite(start)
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
