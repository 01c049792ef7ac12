package block

import (
	"slices"
	"testing"

	"github.com/cairn-storage/cairn/drivers"
)

// TestRanges compares all pairs of small sets with their bit masks.
func TestRanges(t *testing.T) {
	const size = 7
	setOf := func(mask int) (s Ranges) {
		for at := range int64(size) {
			if mask>>at&1 != 0 {
				s = AppendRange(s, drivers.Range{Start: at, End: at + 1})
			}
		}
		return s
	}
	for a := range 1 << size {
		for b := range 1 << size {
			x, y := setOf(a), setOf(b)
			if !slices.Equal(Union(x, y), setOf(a|b)) || !slices.Equal(x.Without(y), setOf(a&^b)) {
				t.Fatalf("%v and %v: the union is %v, and the difference %v", x, y, Union(x, y), x.Without(y))
			}
			if len(y) == 1 && (!slices.Equal(x.Within(y[0]), setOf(a&b)) || x.Contains(y[0].Start) != (a>>y[0].Start&1 != 0)) {
				t.Fatalf("%v within %v is %v", x, y, x.Within(y[0]))
			}
		}
	}
}
