package writelog

import (
	"cmp"
	"encoding/binary"

	"github.com/cespare/xxhash/v2"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

const (
	// FileSize is the size of a log. Each half has a copy of the superblock, and then a segment.
	FileSize = 32 << 20

	blockSize = checksum.BlockSize
	// headerSize is also the alignment of records.
	headerSize = 64
)

// Position orders the flushes of a volume. It means the same on all replicas.
type Position struct{ Era, Seq uint64 }

// Compare returns a positive number if p is later than other, and a negative one if it is earlier.
func (p Position) Compare(other Position) int {
	return cmp.Or(cmp.Compare(p.Era, other.Era), cmp.Compare(p.Seq, other.Seq))
}

// superblock says which records count. It fits one sector.
type superblock struct {
	// ID is random, so that neither a host's data nor an earlier log can pass for a record.
	ID      uint64
	Version uint64 // counts the writes of the superblock
	First   uint64 // the oldest record that is not retired
	Synced  uint64 // the last record that is known to be durable
	// Records from Resumed on must have this Incarnation. Others were cut off by a crash or an error.
	Resumed     uint64
	Incarnation uint32
	Position    Position
	// IsComplete is set if the records name all changes since the owner's last checkpoint.
	IsComplete bool
}

func (s superblock) encode() []byte {
	b, _ := binary.Append(make([]byte, 8, blockSize), binary.BigEndian, s) // Its size is fixed.
	binary.BigEndian.PutUint64(b, xxhash.Sum64(b[8:]))
	return b[:blockSize]
}

// decodeSuperblock returns the zero value if b is damaged.
func decodeSuperblock(b []byte) (s superblock) {
	n, err := binary.Decode(b[8:], binary.BigEndian, &s)
	if err != nil || binary.BigEndian.Uint64(b) != xxhash.Sum64(b[8:][:n]) {
		return superblock{}
	}
	return s
}

type kind uint32

const (
	kindWrite    kind = 1 // the payload has the whole blocks that a write of the range has touched
	kindIntent   kind = 2 // the range may change in the store
	kindRevoke   kind = 3 // the store has newer data for the range than any earlier record
	kindNote     kind = 4 // the payload is the owner's, and has the length of the range
	kindPosition kind = 5 // the range is a Position
)

type record struct {
	kind        kind
	incarnation uint32
	seq, synced uint64
	drivers.Range
	payload []byte
}

func (r *record) payloadSize() int64 {
	switch r.kind {
	case kindWrite:
		return checksum.WholeBlocks(r.Range).Len()
	case kindNote:
		return r.Len()
	default:
		return 0
	}
}

func (r *record) size() int64 { return headerSize + roundUp(r.payloadSize(), headerSize) }

func roundUp(n, unit int64) int64 { return (n + unit - 1) / unit * unit }

// appendTo appends the record as it is stored at an offset of a log.
func (r *record) appendTo(b []byte, id uint64, offset int64) []byte {
	start := len(b)
	for _, field := range [...]uint64{
		id, uint64(r.kind)<<32 | uint64(r.incarnation), r.seq, r.synced, uint64(r.Start), uint64(r.End), xxhash.Sum64(r.payload),
	} {
		b = binary.BigEndian.AppendUint64(b, field)
	}
	b = append(binary.BigEndian.AppendUint64(b, hashHeader(b[start:], offset)), r.payload...)
	return append(b, make([]byte, start+int(r.size())-len(b))...)
}

// hashHeader includes the offset, so that a misplaced record is invalid.
func hashHeader(b []byte, offset int64) uint64 {
	return xxhash.Sum64(b[:headerSize-8]) ^ uint64(offset)
}

func decodeHeader(b []byte, id uint64, offset int64) (r record, payloadHash uint64, ok bool) {
	field := func(i int) uint64 { return binary.BigEndian.Uint64(b[8*i:]) }
	if field(0) != id || field(7) != hashHeader(b, offset) {
		return r, 0, false
	}
	r = record{kind: kind(field(1) >> 32), incarnation: uint32(field(1)), seq: field(2), synced: field(3)}
	r.Start, r.End = int64(field(4)), int64(field(5))
	return r, field(6), true
}
