package block

import (
	"cmp"
	"encoding/binary"
	"iter"
	"slices"
	"sort"

	"github.com/cairn-storage/cairn/drivers"
)

// Ranges is a set of bytes, as sorted ranges that do not touch. Its methods do not modify it.
type Ranges []drivers.Range

// Union returns the set of the bytes in any of the lists.
func Union(lists ...[]drivers.Range) Ranges {
	all := slices.Concat(lists...)
	slices.SortFunc(all, func(a, b drivers.Range) int { return cmp.Compare(a.Start, b.Start) })
	union := all[:0]
	for _, r := range all {
		union = AppendRange(union, r)
	}
	return union
}

// AppendRange appends r, which must not start before the last range, and joins the two if they
// touch. It ignores an empty range.
func AppendRange(ranges []drivers.Range, r drivers.Range) []drivers.Range {
	if r.Len() <= 0 {
		return ranges
	}
	if last := len(ranges) - 1; last >= 0 && r.Start <= ranges[last].End {
		ranges[last].End = max(ranges[last].End, r.End)
		return ranges
	}
	return append(ranges, r)
}

// Total returns the number of bytes.
func (s Ranges) Total() (sum int64) {
	for _, r := range s {
		sum += r.Len()
	}
	return sum
}

// from returns the ranges that end after an offset.
func (s Ranges) from(offset int64) Ranges {
	return s[sort.Search(len(s), func(i int) bool { return s[i].End > offset }):]
}

// Contains reports whether the set has the byte at an offset.
func (s Ranges) Contains(offset int64) bool {
	rest := s.from(offset)
	return len(rest) > 0 && rest[0].Start <= offset
}

// Without returns the bytes that are not in other.
func (s Ranges) Without(other Ranges) (rest Ranges) {
	for _, r := range s {
		for _, cut := range other.from(r.Start) {
			if cut.Start >= r.End {
				break
			}
			rest, r.Start = AppendRange(rest, drivers.Range{Start: r.Start, End: cut.Start}), cut.End
		}
		rest = AppendRange(rest, r)
	}
	return rest
}

// Within returns the bytes that are also in r.
func (s Ranges) Within(r drivers.Range) Ranges { return Ranges{r}.Intersect(s) }

// Intersect returns the bytes that are also in other.
func (s Ranges) Intersect(other Ranges) Ranges { return s.Without(s.Without(other)) }

// Pieces splits the ranges at the multiples of size.
func (s Ranges) Pieces(size int64) iter.Seq[drivers.Range] {
	return func(yield func(drivers.Range) bool) {
		for _, r := range s {
			for r.Len() > 0 {
				end := min(r.End, (r.Start/size+1)*size)
				if !yield(drivers.Range{Start: r.Start, End: end}) {
					return
				}
				r.Start = end
			}
		}
	}
}

// RangeSize is the number of bytes of an encoded range.
const RangeSize = 16

// EncodeRanges appends the start and the end of each range, as 64-bit big-endian numbers.
func EncodeRanges(b []byte, ranges []drivers.Range) []byte {
	for _, r := range ranges {
		b = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, uint64(r.Start)), uint64(r.End))
	}
	return b
}

// DecodeRanges reverses EncodeRanges.
func DecodeRanges(b []byte) (ranges []drivers.Range) {
	for ; len(b) >= RangeSize; b = b[RangeSize:] {
		ranges = append(ranges, drivers.Range{Start: int64(binary.BigEndian.Uint64(b)), End: int64(binary.BigEndian.Uint64(b[8:]))})
	}
	return ranges
}
