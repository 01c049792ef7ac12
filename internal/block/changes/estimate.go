package changes

import (
	"context"
	"slices"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// maxSamples limits the pages of each level that an estimate reads.
const maxSamples = 256

// Estimate returns about how many bytes Diff yields for two versions on one replica.
func Estimate(ctx context.Context, a, b *Record, size int64) int64 {
	bases := commonBases(a.Bookmarks(), b.Bookmarks())
	common := bases[slices.IndexFunc(bases, func(b base) bool { return b.end == Everywhere })]
	within := drivers.Range{End: size}
	// Unless a revert lies between them, the changes of one version include those of the other.
	return min(size, max(a.estimateSince(ctx, common.a, within), b.estimateSince(ctx, common.b, within)))
}

func (r *Record) estimateSince(ctx context.Context, after Revision, within drivers.Range) int64 {
	root, recent := r.unstoredSince(after, within)
	total, weight := float64(block.Union(recent).Within(within).Total()), 1.0
	for nodes := []node{{ref: root, level: depth}}; len(nodes) > 0; {
		var mixed []node
		for _, n := range nodes {
			switch part := r.tree.rangeOf(n); {
			case n.Newest <= after || !overlap(part, within):
			case n.Hash == 0:
				total += weight * float64(min(part.End, within.End)-part.Start)
			default:
				mixed = append(mixed, n)
			}
		}
		samples := min(len(mixed), maxSamples)
		nodes, weight = nil, weight*float64(len(mixed))/float64(max(1, samples))
		for i := 0; i < samples && ctx.Err() == nil; i++ {
			n := mixed[i*len(mixed)/samples]
			for j, child := range r.tree.read(ctx, n) {
				nodes = append(nodes, r.tree.child(n, j, child))
			}
		}
	}
	return int64(total)
}
