package cow

import (
	"encoding/binary"
	"maps"
	"math/bits"
	"slices"
)

const (
	// blockSize is the unit of copying. It is part of the format on disk.
	blockSize = 4 << 10
	// pageSize is the unit in which a bitmap is kept in memory and written.
	pageSize      = 512
	blocksPerPage = 8 * pageSize
)

// page has one bit for each block. Block n is bit n%8 of byte n/8, in memory as on disk.
type page [pageSize]byte

// bitmap is a set of blocks, as pages by their index. It omits pages without a set bit.
type bitmap map[int64]*page

// add adds the blocks that r touches.
func (b bitmap) add(r Range) {
	for n := r.Start / blockSize; n*blockSize < r.End; n++ {
		b.ensurePage(n / blocksPerPage)[n%blocksPerPage/8] |= 1 << (n % 8)
	}
}

// addPage adds the blocks of another bitmap's page, which may be nil.
func (b bitmap) addPage(index int64, other *page) {
	if other == nil {
		return
	}
	p := b.ensurePage(index)
	for i := range p {
		p[i] |= other[i]
	}
}

func (b bitmap) ensurePage(index int64) *page {
	if b[index] == nil {
		b[index] = new(page)
	}
	return b[index]
}

// firstRun reports whether the bitmap has the first block of r, and returns the offset in r up to
// which that stays the same.
func (b bitmap) firstRun(r Range) (isSet bool, end int64) {
	first := r.Start / blockSize
	n := first
	for n*blockSize < r.End {
		var word uint64
		width := blocksPerPage - n%blocksPerPage
		if p := b[n/blocksPerPage]; p != nil {
			word, width = binary.LittleEndian.Uint64(p[n%blocksPerPage/64*8:])>>(n%64), 64-n%64
		}
		if n == first {
			isSet = word&1 != 0
		}
		if isSet {
			word = ^word
		}
		if same := int64(bits.TrailingZeros64(word)); word != 0 && same < width {
			n += same
			break
		}
		n += width
	}
	return isSet, min(n*blockSize, r.End)
}

// split divides sorted ranges into the parts that the bitmap has and those that it lacks.
func (b bitmap) split(ranges []Range) (has, lacks []Range) {
	for _, r := range ranges {
		for r.Len() > 0 {
			isSet, end := b.firstRun(r)
			if run := (Range{Start: r.Start, End: end}); isSet {
				has = appendRange(has, run)
			} else {
				lacks = appendRange(lacks, run)
			}
			r.Start = end
		}
	}
	return has, lacks
}

// ranges returns all blocks of the bitmap as sorted ranges.
func (b bitmap) ranges() []Range {
	const span = blocksPerPage * blockSize
	var covered []Range
	for _, index := range slices.Sorted(maps.Keys(b)) {
		covered = appendRange(covered, Range{Start: index * span, End: (index + 1) * span})
	}
	has, _ := b.split(covered)
	return has
}
