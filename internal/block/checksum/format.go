package checksum

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/changes"
)

// The file has two copies of the superblock, and then two copies of each stripe of pages.
const (
	copies         = 2
	superblockSize = 64 << 10
	pagesOffset    = copies * superblockSize
	pageSize       = 4096
	sumsPerPage    = pageSize / SumSize
	pageSpan       = sumsPerPage * BlockSize // the bytes of the volume that one page covers
	stripePages    = 64
	stripeSize     = stripePages * pageSize
	stripeSpan     = stripePages * pageSpan
)

// A layout is the number of stripes that a file had when its record of changes began. The record's
// pages for those follow them all, and each later stripe is followed by its own. So no page ever moves.
type layout int64

const (
	withoutChanges layout = 0
	changesSize           = changes.PagesPer256MiB * changes.PageSize // for each stripe
)

func stripeCount(volumeSize int64) int64 { return (volumeSize + stripeSpan - 1) / stripeSpan }

// FileSize returns the number of bytes that the sums of a volume need.
func FileSize(volumeSize int64) int64 { return withoutChanges.fileSize(volumeSize) }

// FileSizeWithChanges is FileSize with a record of changes.
func FileSizeWithChanges(volumeSize int64) int64 { return layout(1).fileSize(volumeSize) }

func (l layout) fileSize(volumeSize int64) int64 {
	return l.stripeOffset(max(int64(l), stripeCount(volumeSize)))
}

func (l layout) stripeOffset(stripe int64) int64 {
	if l == withoutChanges || stripe < int64(l) {
		return pagesOffset + stripe*copies*stripeSize
	}
	return pagesOffset + stripe*(copies*stripeSize+changesSize)
}

func (l layout) pageOffset(index int64, nth int) int64 {
	return l.stripeOffset(index/stripePages) + int64(nth)*stripeSize + index%stripePages*pageSize
}

func (l layout) changePageOffset(index int64) int64 {
	stripesBefore := max(int64(l), index/changes.PagesPer256MiB+1)
	return pagesOffset + stripesBefore*copies*stripeSize + index*changes.PageSize
}

// pageAt returns the index of the sums at an offset of the file, if it has sums.
func (l layout) pageAt(fileOffset int64) (index int64, ok bool) {
	stripe := (fileOffset - pagesOffset) / (copies * stripeSize)
	if l != withoutChanges && stripe >= int64(l) {
		stripe = max(int64(l), (fileOffset-pagesOffset)/(copies*stripeSize+changesSize))
	}
	at := fileOffset - l.stripeOffset(stripe)
	return stripe*stripePages + at%stripeSize/pageSize, at >= 0 && at < copies*stripeSize
}

// superblock describes the sums as of a checkpoint.
type superblock struct {
	checkpoint uint64
	// isBuilding is set from the creation of the file until all sums are certain for the first time.
	isBuilding bool
	uncertain  block.Ranges
	// label identifies the snapshot that follows the checkpoint, or is 0.
	label  uint32
	layout layout
	// size is that of the volume. Only a superblock with a layout stores it.
	size int64
	// changesHead is empty until a checkpoint has stored the record of changes.
	changesHead []byte
	// isLayoutUnsynced is set while a copy on the disk may have another layout. It is not stored.
	isLayoutUnsynced bool
}

func labelOf(id cairn.SnapshotID) uint32 {
	if id == "" {
		return 0
	}
	return uint32(1 + xxhash.Sum64String(string(id))%(1<<(32-labelShift)-1))
}

// An encoded superblock has a hash of the rest, the checkpoint, flags, the number of ranges, and these.
// With flagChanges, the layout, the sizes of the changes' head and of the volume, and that head follow.
const (
	superblockHeadSize = 24
	flagBuilding       = 1
	flagChanges        = 2
	changesHeadSize    = 16
	labelShift         = 4 // The label shares a number with the flags.
	maxRanges          = (superblockSize - superblockHeadSize - changesHeadSize - changes.MaxHeadSize) / block.RangeSize
)

func (r superblock) encode() []byte {
	// Too many ranges are widened, which only makes more sums uncertain.
	for unit := int64(pageSpan); len(r.uncertain) > maxRanges; unit *= 2 {
		var wider block.Ranges
		for _, part := range r.uncertain {
			wider = block.AppendRange(wider, drivers.Range{Start: part.Start / unit * unit, End: (part.End + unit - 1) / unit * unit})
		}
		r.uncertain = wider
	}
	b := block.EncodeRanges(make([]byte, superblockHeadSize, superblockSize), r.uncertain)
	binary.BigEndian.PutUint64(b[8:], r.checkpoint)
	flags := r.label << labelShift
	if r.isBuilding {
		flags |= flagBuilding
	}
	if r.layout != withoutChanges {
		flags |= flagChanges
		b = binary.BigEndian.AppendUint32(b, uint32(r.layout))
		b = binary.BigEndian.AppendUint32(b, uint32(len(r.changesHead)))
		b = append(binary.BigEndian.AppendUint64(b, uint64(r.size)), r.changesHead...)
	}
	binary.BigEndian.PutUint32(b[16:], flags)
	binary.BigEndian.PutUint32(b[20:], uint32(len(r.uncertain)))
	binary.BigEndian.PutUint64(b, xxhash.Sum64(b[8:]))
	return b[:(len(b)+pageSize-1)/pageSize*pageSize]
}

// decodeSuperblock returns the zero superblock if b is damaged.
func decodeSuperblock(b []byte) superblock {
	flags := binary.BigEndian.Uint32(b[16:])
	rangesEnd := superblockHeadSize + int64(binary.BigEndian.Uint32(b[20:]))*block.RangeSize
	end := rangesEnd
	if flags&flagChanges != 0 && end+changesHeadSize <= superblockSize {
		end += changesHeadSize + int64(binary.BigEndian.Uint32(b[end+4:]))
	}
	if end > superblockSize || binary.BigEndian.Uint64(b) != xxhash.Sum64(b[8:end]) {
		return superblock{}
	}
	r := superblock{
		checkpoint: binary.BigEndian.Uint64(b[8:]), isBuilding: flags&flagBuilding != 0, label: flags >> labelShift,
		uncertain: block.DecodeRanges(b[superblockHeadSize:rangesEnd]),
	}
	if end > rangesEnd {
		r.layout, r.changesHead = layout(binary.BigEndian.Uint32(b[rangesEnd:])), slices.Clone(b[rangesEnd+changesHeadSize:end])
		r.size = int64(binary.BigEndian.Uint64(b[rangesEnd+8:]))
	}
	return r
}

// ErrUnusable means that a file has no sums that describe the volume.
var ErrUnusable = fmt.Errorf("the checksums are missing, damaged or outdated: %w", cairn.ErrCorrupt)

// readSuperblock returns the newest copy of the superblock, which must not predate a checkpoint.
func readSuperblock(ctx context.Context, file block.Reader, minCheckpoint uint64) (newest superblock, failure error) {
	b := make([]byte, superblockSize)
	var found [copies]superblock
	for i := range found {
		if err := file.Read(ctx, b, int64(i)*superblockSize); err != nil {
			failure = errors.Join(failure, err)
		} else if found[i] = decodeSuperblock(b); found[i].checkpoint > newest.checkpoint {
			newest = found[i]
		}
	}
	newest.isLayoutUnsynced = failure != nil || found[0].layout != found[1].layout
	switch {
	case newest.checkpoint >= minCheckpoint:
		return newest, nil
	case failure != nil:
		return superblock{}, fmt.Errorf("read checksums: %w", failure)
	}
	return superblock{}, ErrUnusable
}
