package iostat

import (
	"cmp"
	"slices"

	"github.com/cairn-storage/cairn"
)

// Activity is the current I/O and space usage of a share or volume. Each node ranks its own shares,
// and the API server ranks the nodes' results in the same order.
type Activity struct {
	Share      cairn.ShareID
	Rates      Amounts
	IsMeasured bool
	Used, Size int64 // in bytes; Used is -1 if unknown
}

// Busiest returns up to limit rows, ordered by throughput and then by operations. Rows that are not
// measured come last.
func Busiest(rows []*Activity, limit int) []*Activity {
	ops := func(a *Activity) float64 {
		if !a.IsMeasured {
			return -1
		}
		return a.Rates.ReadOps + a.Rates.WriteOps
	}
	return top(slices.Clone(rows), limit, func(a, b *Activity) int {
		return cmp.Or(cmp.Compare(a.Rates.ReadBytes+a.Rates.WriteBytes, b.Rates.ReadBytes+b.Rates.WriteBytes), cmp.Compare(ops(a), ops(b)))
	})
}

// Fullest returns up to limit rows, ordered by the used fraction. It omits unknown usage.
func Fullest(rows []*Activity, limit int) []*Activity {
	known := slices.DeleteFunc(slices.Clone(rows), func(a *Activity) bool { return a.Used < 0 || a.Size <= 0 })
	return top(known, limit, func(a, b *Activity) int {
		return cmp.Compare(float64(a.Used)/float64(a.Size), float64(b.Used)/float64(b.Size))
	})
}

// top sorts rows in descending order and truncates them. IDs break ties, so that idle rows do not
// change places between calls.
func top(rows []*Activity, limit int, compare func(a, b *Activity) int) []*Activity {
	slices.SortFunc(rows, func(a, b *Activity) int { return cmp.Or(compare(b, a), cmp.Compare(a.Share, b.Share)) })
	return rows[:min(len(rows), max(0, limit))]
}
