package mirror

import (
	"encoding/binary"
	"fmt"
	"io"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// kind is the type of a message. The values are part of the protocol between nodes.
type kind uint8

// Messages from the primary. A mirror handles them in order.
const (
	kindHello    kind = 1  // JSON of hello; the reply is JSON of replicaState
	kindWrite    kind = 2  // data for a range
	kindZero     kind = 3  // zeros for a range
	kindFlush    kind = 4  // acknowledged when all earlier changes are durable; End is the seq of the last one
	kindJoin     kind = 5  // ends the catch-up, with the next flush; the era field has header.Joined
	kindSettle   kind = 6  // the era is durable on all members
	kindGrow     kind = 7  // the volume has at least End bytes
	kindSnapshot kind = 8  // the payload is the ID of a snapshot to take
	kindStamps   kind = 9  // the primary's stamps start a catch-up pass; the reply is the merged table
	kindHash     kind = 10 // a list of ranges; the reply has a hash for each block, or none if all are zero
	kindRead     kind = 11 // the reply is the range's data, or empty after an error
	kindSync     kind = 12 // the empty reply follows when all earlier changes are durable
	kindCurrent  kind = 13 // the standby's sync point equaled the volume End nanoseconds ago
	kindGroups   kind = 14 // like kindHash, with a hash for each group of blocks
)

// Messages from a mirror.
const (
	kindApplied kind = 32 // all changes up to seq are in the page cache; End is otherUnsynced
	kindFlushed kind = 33 // all changes up to seq are durable
	kindReply   kind = 34 // answers the oldest request
	kindFailure kind = 35 // the payload explains why the mirror closes the stream
	kindAnswer  kind = 40 // answers the message with the same number in its era field
)

const (
	flagPunch = 1 << iota // zeros may be deallocated
	flagMore              // the next message was sent together with this one
)

const (
	messageHeaderSize = 46
	flagsOffset       = 1
	// maxPayload is the largest change, with the partial blocks that a repair adds.
	maxPayload = maxChangeSize + 2*blockSize
)

// message is one frame of a stream.
type message struct {
	kind  kind
	flags uint8
	// seq numbers the requests that the primary waits for. It is 0 for copies, which it does not.
	seq uint64
	// watermark is a sequence number up to which all members have all changes.
	watermark uint64
	era       Era
	drivers.Range
	payload []byte
	shared  *sharedPayload // a copy of the payload, or nil
}

// hello opens a stream.
type hello struct {
	Replica cairn.ReplicaID
	Term    uint64
	// StoredTerm is the lowest term that the replica can have, unless its disk is an earlier image.
	StoredTerm uint64 `json:",omitempty"`
	Padding    string `json:",omitempty"` // makes a probe large
}

func (m *message) isChange() bool { return m.kind == kindWrite || m.kind == kindZero }

func (m *message) appendTo(b []byte) []byte {
	return append(m.appendHeader(slices.Grow(b, messageHeaderSize+len(m.payload))), m.payload...)
}

func (m *message) appendHeader(b []byte) []byte {
	b = append(b, byte(m.kind), m.flags)
	for _, field := range [...]uint64{m.seq, m.watermark, uint64(m.era), uint64(m.Start), uint64(m.End)} {
		b = binary.BigEndian.AppendUint64(b, field)
	}
	return binary.BigEndian.AppendUint32(b, uint32(len(m.payload)))
}

// readMessage reads one message. It appends the payload to buf, and returns the extended buffer.
func readMessage(r io.Reader, buf []byte) (message, []byte, error) {
	buf = slices.Grow(buf, messageHeaderSize)
	head := buf[len(buf):][:messageHeaderSize]
	if _, err := io.ReadFull(r, head); err != nil {
		return message{}, buf, err
	}
	field := func(i int) uint64 { return binary.BigEndian.Uint64(head[2+8*i:]) }
	m := message{
		kind: kind(head[0]), flags: head[flagsOffset], seq: field(0), watermark: field(1), era: Era(field(2)),
		Range: drivers.Range{Start: int64(field(3)), End: int64(field(4))},
	}
	size := int(binary.BigEndian.Uint32(head[messageHeaderSize-4:]))
	if size > maxPayload {
		return m, buf, protocolError("a message has %d bytes", size)
	}
	buf = slices.Grow(buf, size)
	m.payload = buf[len(buf):][:size]
	_, err := io.ReadFull(r, m.payload)
	return m, buf[:len(buf)+size], err
}

func protocolError(format string, args ...any) error {
	return fmt.Errorf("mirror protocol: %s: %w", fmt.Sprintf(format, args...), cairn.ErrInvalid)
}
