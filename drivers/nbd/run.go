package nbd

import (
	"encoding/binary"
	"errors"

	"github.com/cairn-storage/cairn"
	nbdclient "github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
	"github.com/cairn-storage/cairn/internal/block/export"
	"github.com/cairn-storage/cairn/internal/block/hostio"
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
func (c *connection) executeRequest(q request, payload *export.Buffer) {
	switch q.command {
	case cmdRead:
		c.executeRead(q)
	case cmdBlockStatus:
		c.executeBlockStatus(q)
	case cmdResume:
		c.executeResume(q)
	case cmdCache:
		c.replyResult(q, c.abortIfInterrupted(c.volume.Read(c.ctx, q.forVolume(), nil)))
	default:
		c.replyResult(q, c.executeWrite(q, payload))
	}
}

func (q request) forVolume() nbdclient.Request {
	return nbdclient.Request{Flags: q.flags | hostio.FlagAdmitted, Command: uint16(q.command), Offset: q.offset, Length: q.length}
}

// abortIfInterrupted closes the connection if this node can no longer serve the volume, so that the
// client repeats the request elsewhere. It returns errClosed then, and any other error unchanged.
func (c *connection) abortIfInterrupted(err error) error {
	if err == nil || !errors.Is(err, cairn.ErrStale) && c.ctx.Err() == nil {
		return err
	}
	c.access.Abort()
	return errClosed
}

func (c *connection) readDevice(p []byte, offset int64) error {
	return c.abortIfInterrupted(c.volume.Read(c.ctx, nbdclient.Request{Flags: hostio.FlagAdmitted, Command: nbdclient.Read, Offset: uint64(offset), Length: uint32(len(p))}, p))
}

// executeWrite runs a write, trim, write-zeroes or flush request. It waits while the volume is
// quiesced.
func (c *connection) executeWrite(q request, payload *export.Buffer) error {
	var data []byte
	if q.command == cmdWrite && q.length > 0 {
		data = payload.Data()
	}
	return c.abortIfInterrupted(c.volume.Change(c.ctx, q.forVolume(), data))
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
		c.volume.LogDeviceError(q.forVolume(), err)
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
	found, err = listExtents(c.ctx, c.volume, int64(q.offset), int64(q.offset)+int64(q.length), limit)
	return found, c.abortIfInterrupted(err)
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
	reply := c.buffers.Get(int(part.length))
	defer c.buffers.Put(reply)
	if err := c.readDevice(reply.Data(), int64(offset)); err != nil {
		c.replyDeviceError(q, err)
		return false
	}
	c.sendReplies(reply.WithHeader(c.appendDataHeader(nil, q, offset, uint32(part.length), flags)))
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
