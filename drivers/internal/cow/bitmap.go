package cow

import (
	"encoding/binary"
	"math/bits"

	"github.com/cairn-storage/cairn/internal/block"
)

const (
	// blockSize is the smallest unit of copying. It is part of the format on disk.
	blockSize = 4 << 10
	// pageSize is the unit in which a map is cached and written.
	pageSize      = 512
	blocksPerPage = 8 * pageSize
	// pageSpan is the number of a volume's bytes that a page covers.
	pageSpan = blocksPerPage * blockSize
)

// page has one bit for each block. Block n is bit n%8 of byte n/8, in memory as on disk. Its methods
// take a range of the volume that lies within the page's span.
type page [pageSize]byte

// add adds the blocks that r touches.
func (p *page) add(r Range) {
	for n := r.Start / blockSize; n*blockSize < r.End; n++ {
		p[n%blocksPerPage/8] |= 1 << (n % 8)
	}
}

// contains reports whether p has all bits of another page.
func (p *page) contains(other *page) bool {
	for i := 0; i < pageSize; i += 8 {
		if binary.LittleEndian.Uint64(other[i:])&^binary.LittleEndian.Uint64(p[i:]) != 0 {
			return false
		}
	}
	return true
}

// runEnd returns the offset in r up to which all bits have the given value.
func (p *page) runEnd(r Range, isSet bool) int64 {
	n := r.Start / blockSize
	for ; n*blockSize < r.End; n += 64 - n%64 {
		word := binary.LittleEndian.Uint64(p[n%blocksPerPage/64*8:])
		if isSet {
			word = ^word
		}
		if word >>= n % 64; word != 0 {
			n += int64(bits.TrailingZeros64(word))
			break
		}
	}
	return max(r.Start, min(n*blockSize, r.End))
}

// appendSet appends the parts of r whose bits are set.
func (p *page) appendSet(ranges []Range, r Range) []Range {
	for r.Len() > 0 {
		r.Start = p.runEnd(r, false)
		end := p.runEnd(r, true)
		ranges, r.Start = block.AppendRange(ranges, Range{Start: r.Start, End: end}), end
	}
	return ranges
}
