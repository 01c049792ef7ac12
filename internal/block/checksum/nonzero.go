package checksum

import (
	"context"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// Nonzero returns a range without the blocks that certain sums describe as zeros. Unlike Extents, it
// does not depend on the holes of the data.
func (r *Reader) Nonzero(ctx context.Context, part drivers.Range) block.Ranges {
	if t := r.table.Load(); t != nil {
		if summed, err := t.extents(ctx, part); err == nil {
			uncertain, _ := r.Uncertain()
			return block.Union(summed.Within(part), uncertain.Within(part))
		}
	}
	return block.Ranges{part}
}
