package cow

import (
	"cmp"
	"iter"
	"slices"

	"github.com/cairn-storage/cairn/drivers"
)

// Range is a range of bytes.
type Range = drivers.Range

// Total returns the number of bytes in disjoint ranges.
func Total(ranges []Range) (sum int64) {
	for _, r := range ranges {
		sum += r.Len()
	}
	return sum
}

// appendRange appends r, which must not start before the last range, and joins the two if they
// touch. It ignores an empty range.
func appendRange(ranges []Range, r Range) []Range {
	if r.Len() <= 0 {
		return ranges
	}
	if last := len(ranges) - 1; last >= 0 && r.Start <= ranges[last].End {
		ranges[last].End = max(ranges[last].End, r.End)
		return ranges
	}
	return append(ranges, r)
}

// normalize returns the union of the ranges, sorted and disjoint. It reuses the slice.
func normalize(ranges []Range) []Range {
	slices.SortFunc(ranges, func(a, b Range) int { return cmp.Compare(a.Start, b.Start) })
	union := ranges[:0]
	for _, r := range ranges {
		union = appendRange(union, r)
	}
	return union
}

// wholeBlocks extends a range to block boundaries.
func wholeBlocks(r Range) Range {
	return Range{Start: r.Start / blockSize * blockSize, End: (r.End + blockSize - 1) / blockSize * blockSize}
}

// pieces splits ranges at the multiples of size.
func pieces(ranges []Range, size int64) iter.Seq[Range] {
	return func(yield func(Range) bool) {
		for _, r := range ranges {
			for r.Len() > 0 {
				end := min(r.End, (r.Start/size+1)*size)
				if !yield(Range{Start: r.Start, End: end}) {
					return
				}
				r.Start = end
			}
		}
	}
}

// batches divides ranges into groups of at most limit bytes.
func batches(ranges []Range, limit int64) (groups [][]Range) {
	var room int64
	for piece := range pieces(ranges, limit) {
		if piece.Len() > room {
			groups, room = append(groups, nil), limit
		}
		groups[len(groups)-1] = append(groups[len(groups)-1], piece)
		room -= piece.Len()
	}
	return groups
}
