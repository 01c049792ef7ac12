package cow

import (
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// Range is a range of bytes.
type Range = drivers.Range

// wholeBlocks extends a range to block boundaries.
func wholeBlocks(r Range) Range {
	return Range{Start: r.Start / blockSize * blockSize, End: (r.End + blockSize - 1) / blockSize * blockSize}
}

// batches divides ranges into groups of at most limit bytes.
func batches(ranges block.Ranges, limit int64) (groups [][]Range) {
	var room int64
	for piece := range ranges.Pieces(limit) {
		if piece.Len() > room {
			groups, room = append(groups, nil), limit
		}
		groups[len(groups)-1] = append(groups[len(groups)-1], piece)
		room -= piece.Len()
	}
	return groups
}
