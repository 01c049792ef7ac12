package checksum

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cespare/xxhash/v2"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// The file has two copies of the record, and then two copies of each stripe of pages.
const (
	copies      = 2
	recordSize  = 64 << 10
	pagesOffset = copies * recordSize
	pageSize    = 4096
	sumsPerPage = pageSize / SumSize
	pageSpan    = sumsPerPage * BlockSize // the bytes of the volume that one page covers
	stripePages = 64
	stripeSize  = stripePages * pageSize
	stripeSpan  = stripePages * pageSpan
)

// FileSize returns the number of bytes that the sums of a volume need.
func FileSize(volumeSize int64) int64 {
	return pagesOffset + (volumeSize+stripeSpan-1)/stripeSpan*copies*stripeSize
}

func pageOffset(index int64, nth int) int64 {
	return pagesOffset + (index/stripePages*copies+int64(nth))*stripeSize + index%stripePages*pageSize
}

func pageAt(fileOffset int64) int64 {
	at := fileOffset - pagesOffset
	return at/(copies*stripeSize)*stripePages + at%stripeSize/pageSize
}

// record describes the sums as of a checkpoint.
type record struct {
	checkpoint uint64
	// isBuilding is set from the creation of the file until all sums are certain for the first time.
	isBuilding bool
	uncertain  block.Ranges
	// label identifies the snapshot that follows the checkpoint, or is 0.
	label uint32
}

func labelOf(id cairn.SnapshotID) uint32 {
	if id == "" {
		return 0
	}
	return uint32(1 + xxhash.Sum64String(string(id))%(1<<(32-labelShift)-1))
}

// An encoded record has a hash of the rest, the checkpoint, flags, the number of ranges, and these.
const (
	recordHeadSize = 24
	flagBuilding   = 1
	labelShift     = 4 // The label shares a number with the flags.
	maxRanges      = (recordSize - recordHeadSize) / block.RangeSize
)

func (r record) encode() []byte {
	// Too many ranges are widened, which only makes more sums uncertain.
	for unit := int64(pageSpan); len(r.uncertain) > maxRanges; unit *= 2 {
		var wider block.Ranges
		for _, part := range r.uncertain {
			wider = block.AppendRange(wider, drivers.Range{Start: part.Start / unit * unit, End: (part.End + unit - 1) / unit * unit})
		}
		r.uncertain = wider
	}
	b := block.EncodeRanges(make([]byte, recordHeadSize, recordSize), r.uncertain)
	binary.BigEndian.PutUint64(b[8:], r.checkpoint)
	flags := r.label << labelShift
	if r.isBuilding {
		flags |= flagBuilding
	}
	binary.BigEndian.PutUint32(b[16:], flags)
	binary.BigEndian.PutUint32(b[20:], uint32(len(r.uncertain)))
	binary.BigEndian.PutUint64(b, xxhash.Sum64(b[8:]))
	return b[:(len(b)+pageSize-1)/pageSize*pageSize]
}

// decodeRecord returns the zero record if b is damaged.
func decodeRecord(b []byte) record {
	end := recordHeadSize + int64(binary.BigEndian.Uint32(b[20:]))*block.RangeSize
	if end > recordSize || binary.BigEndian.Uint64(b) != xxhash.Sum64(b[8:end]) {
		return record{}
	}
	flags := binary.BigEndian.Uint32(b[16:])
	return record{
		checkpoint: binary.BigEndian.Uint64(b[8:]), isBuilding: flags&flagBuilding != 0, label: flags >> labelShift,
		uncertain: block.DecodeRanges(b[recordHeadSize:end]),
	}
}

// ErrUnusable means that a file has no sums that describe the volume.
var ErrUnusable = fmt.Errorf("the checksums are missing, damaged or outdated: %w", cairn.ErrCorrupt)

// readRecord returns the newest copy of the record, which must not predate a checkpoint.
func readRecord(ctx context.Context, file block.Reader, minCheckpoint uint64) (newest record, failure error) {
	b := make([]byte, recordSize)
	for i := range int64(copies) {
		if err := file.Read(ctx, b, i*recordSize); err != nil {
			failure = errors.Join(failure, err)
		} else if r := decodeRecord(b); r.checkpoint > newest.checkpoint {
			newest = r
		}
	}
	switch {
	case newest.checkpoint >= minCheckpoint:
		return newest, nil
	case failure != nil:
		return record{}, fmt.Errorf("read checksums: %w", failure)
	}
	return record{}, ErrUnusable
}
