package nbd

import (
	"encoding/binary"
	"errors"

	"golang.org/x/sync/semaphore"

	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

const (
	// minSparseRead is the smallest read for which querying the file system for holes pays off.
	minSparseRead = 64 << 10
	// maxReadChunks limits the extents of a read reply, and maxStatusExtents those of a block
	// status reply.
	maxReadChunks    = 8
	maxStatusExtents = 4096
)

// executeRequest runs a valid request and sends its reply.
func (c *connection) executeRequest(q request, payload *buffer) {
	switch q.command {
	case cmdRead:
		c.executeRead(q)
	case cmdBlockStatus:
		c.executeBlockStatus(q)
	case cmdResume:
		c.executeResume(q)
	case cmdCache:
		c.replyResult(q, c.withDevice(func(d *device) error { return d.prefetch(int64(q.offset), int64(q.length)) }))
	default:
		c.replyResult(q, c.executeWrite(q, payload))
	}
}

// withDevice calls the do function while holding one of the limited I/O slots. The slot is released
// before the reply is sent, so a client that does not read replies blocks no other client. If this
// node may no longer serve the volume, withDevice aborts the connection and returns errClosed. The
// client then retries at the volume's new location instead of treating its data as lost.
func (c *connection) withDevice(do func(*device) error) error {
	v := c.volume
	for _, threads := range []*semaphore.Weighted{v.threads, v.nodeThreads} {
		if threads.Acquire(c.ctx, 1) != nil {
			return errClosed
		}
		defer threads.Release(1)
	}
	if v.checkLeaseAndEpoch() != nil {
		c.abort()
		return errClosed
	}
	return do(v.device)
}

// executeWrite runs a write, trim, write-zeroes or flush request. It waits while the volume is
// quiesced.
func (c *connection) executeWrite(q request, payload *buffer) error {
	if c.volume.writers.Acquire(c.ctx, 1) != nil {
		return errClosed
	}
	defer c.volume.writers.Release(1)
	if primary := c.volume.device.primary; primary != nil {
		return c.executeMirroredWrite(primary, q, payload)
	}
	offset, length := int64(q.offset), int64(q.length)
	// Copying blocks for a snapshot can take long, so check the lease again after it.
	if q.command != cmdFlush && !c.volume.device.isPrepared(offset, length) {
		if err := c.withDevice(func(d *device) error { return d.prepare(offset, length) }); err != nil {
			return err
		}
	}
	return c.withDevice(func(d *device) error {
		var err error
		switch {
		case q.command == cmdFlush:
			return d.sync()
		case length == 0:
			return nil
		case q.command == cmdWrite:
			err = d.write(payload.data(), offset)
		case q.command == cmdTrim:
			err = d.trim(offset, length)
		case q.command == cmdWriteZeroes:
			err = d.zeroRange(offset, length, q.flags&flagNoHole == 0, q.flags&flagFastZero != 0)
		}
		if err == nil && q.flags&flagFUA != 0 {
			err = d.sync()
		}
		return err
	})
}

// replyResult sends the reply to a request that returns no data.
func (c *connection) replyResult(q request, err error) {
	if err != nil {
		c.replyDeviceError(q, err)
		return
	}
	c.sendReplies(appendSimpleReply(make([]byte, 0, simpleSize), q.cookie, codeOK))
}

// replyDeviceError logs a device error and sends its error code to the client.
func (c *connection) replyDeviceError(q request, err error) {
	switch {
	case errors.Is(err, errClosed):
	case errors.Is(err, blockfile.ErrSlowZero):
		c.replyError(q, codeNotSup)
	default:
		c.volume.logDeviceError(q, err)
		c.replyError(q, errorCode(err))
	}
}

// appendDataHeader appends the header of a reply that carries length bytes of data.
func (c *connection) appendDataHeader(b []byte, q request, offset uint64, length uint32, flags uint16) []byte {
	if !c.structured {
		return appendSimpleReply(b, q.cookie, codeOK)
	}
	b = appendChunkHeader(b, q.cookie, chunkData, flags, 8+length)
	return binary.BigEndian.AppendUint64(b, offset)
}

func (c *connection) executeRead(q request) {
	if q.length == 0 {
		if c.structured {
			c.sendReplies(appendChunkHeader(nil, q.cookie, chunkNone, chunkDone, 0))
		} else {
			c.replyResult(q, nil)
		}
		return
	}
	parts := []extent{{int64(q.length), false}}
	if c.structured && q.length >= minSparseRead {
		found, err := c.listExtents(q, maxReadChunks)
		if err != nil {
			c.replyDeviceError(q, err)
			return
		}
		if totalLength(found) == int64(q.length) && (len(found) == 1 || q.flags&flagDF == 0) {
			parts = found
		}
	}
	at := q.offset
	for i, part := range parts {
		flags := uint16(0)
		if i == len(parts)-1 {
			flags = chunkDone
		}
		if !c.sendExtent(q, at, part, flags) {
			return
		}
		at += uint64(part.length)
	}
}

func (c *connection) listExtents(q request, limit int) (found []extent, err error) {
	err = c.withRange(int64(q.offset), int64(q.length), func(d *device) error {
		found, err = d.listExtents(int64(q.offset), int64(q.offset)+int64(q.length), limit)
		return err
	})
	return found, err
}

func totalLength(extents []extent) (sum int64) {
	for _, e := range extents {
		sum += e.length
	}
	return sum
}

// sendExtent sends one extent of a read reply. ok is false if it ended the reply with an error.
func (c *connection) sendExtent(q request, offset uint64, part extent, flags uint16) (ok bool) {
	if part.hole {
		b := appendChunkHeader(make([]byte, 0, chunkSize+12), q.cookie, chunkHole, flags, 12)
		b = binary.BigEndian.AppendUint64(b, offset)
		c.sendReplies(binary.BigEndian.AppendUint32(b, uint32(part.length)))
		return true
	}
	sent := c.sendCachedData(q, offset, int(part.length), flags)
	if offset, part.length = offset+uint64(sent), part.length-int64(sent); part.length == 0 {
		return true
	}
	reply := c.buffers.get(int(part.length))
	defer c.buffers.put(reply)
	if err := c.readDevice(reply.data(), int64(offset)); err != nil {
		c.replyDeviceError(q, err)
		return false
	}
	c.sendReplies(reply.withHeader(c.appendDataHeader(nil, q, offset, uint32(part.length), flags)))
	return true
}

// executeBlockStatus replies with the data extents and holes of the requested range.
func (c *connection) executeBlockStatus(q request) {
	limit := maxStatusExtents
	if q.flags&flagReqOne != 0 {
		limit = 1
	}
	found, err := c.listExtents(q, limit)
	if err != nil {
		c.replyDeviceError(q, err)
		return
	}
	b := appendChunkHeader(nil, q.cookie, chunkBlockStatus, chunkDone, uint32(4+8*len(found)))
	b = binary.BigEndian.AppendUint32(b, allocationID)
	for _, e := range found {
		state := uint32(0)
		if e.hole {
			state = stateHole
		}
		b = binary.BigEndian.AppendUint32(b, uint32(e.length))
		b = binary.BigEndian.AppendUint32(b, state)
	}
	c.sendReplies(b)
}
