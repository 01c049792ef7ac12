package changes

import (
	"context"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// LastShared returns the newest revision that two versions of one replica have both passed, or 0.
// Nothing has rewritten a unit that is not newer in either, so a pool can store it once. Diff also
// omits what was rewritten with equal data.
func LastShared(a, b *Record) Revision {
	if a == nil || b == nil {
		return 0
	}
	for _, base := range commonBases(a.Bookmarks(), b.Bookmarks()) {
		if base.a == base.b {
			return base.a
		}
	}
	return 0
}

// Among is like Since for a set of ranges, and reads only their pages. It covers all of them.
func (r *Record) Among(ctx context.Context, after Revision, ranges block.Ranges) block.Ranges {
	var found []drivers.Range
	r.mu.Lock()
	root := r.Root
	for _, unstored := range []map[change]Revision{r.recent, r.storing} {
		for c, revision := range unstored {
			if revision > after {
				found = append(found, c.Range)
			}
		}
	}
	r.mu.Unlock()
	var visit func(node)
	visit = func(n node) {
		switch covered := r.tree.rangeOf(n); {
		case n.Newest <= after || len(ranges.Within(covered)) == 0:
		case n.Hash == 0:
			found = append(found, covered)
		default:
			for i, child := range r.tree.read(ctx, n) {
				visit(r.tree.child(n, i, child))
			}
		}
	}
	visit(node{ref: root, level: depth})
	return ranges.Intersect(block.Union(found))
}
