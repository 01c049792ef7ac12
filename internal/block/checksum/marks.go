package checksum

import (
	"context"
	"slices"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// overwrite calls apply, and syncs its data if the mark of a lost block is about to be cleared. A crash
// could otherwise leave the old data with an uncertain sum, and that would pass for a recent write.
func (d *Device) overwrite(ctx context.Context, r drivers.Range, apply func() error) error {
	if r.Len() == 0 || d.IsCached(WholeBlocks(r)) {
		return apply()
	}
	// Load the sums first: where their copies differ, only the old data shows which one is right.
	t := d.table.Load()
	marked, err := t.findMarks(ctx, WholeBlocks(r))
	if err != nil {
		return err
	}
	t.mu.Lock()
	hasMarks := len(marked) > 0 || len(t.hiding.Within(r)) > 0
	t.mu.Unlock()
	for part := range marked.Pieces(t.pageSpan) {
		if err := d.unmarkGoodBlocks(ctx, part); err != nil {
			return err
		}
	}
	if err := apply(); err != nil || !hasMarks {
		return err
	}
	return d.syncData(ctx)
}

// unmarkGoodBlocks clears the marks of blocks that match their sums. Hosts can read those, so a crash
// during a write must not leave them lost.
func (d *Device) unmarkGoodBlocks(ctx context.Context, marked drivers.Range) error {
	stored, err := d.table.Load().get(ctx, marked)
	if err != nil {
		return err
	}
	sums, data := slices.Clone(stored), make([]byte, marked.Len())
	if ReadPadded(ctx, d.data, data, marked.Start) == nil { // A bad sector must not prevent the write.
		for i, actual := range appendSumsOf(nil, data) {
			if sums[i] == actual|Lost {
				sums[i] = actual
			}
		}
	}
	if slices.Equal(sums, stored) {
		return nil
	}
	if err := d.syncData(ctx); err != nil {
		return err
	}
	return d.SetSums(ctx, marked.Start, sums...)
}

func (d *Device) syncData(ctx context.Context) error {
	if d.cfg.SyncData != nil {
		return d.cfg.SyncData()
	}
	return d.Flush(ctx)
}

// findMarks returns those of some whole blocks that are marked as lost.
func (t *table) findMarks(ctx context.Context, r drivers.Range) (block.Ranges, error) {
	if r.Len() > t.pageSpan { // Only a large range is worth a search for holes.
		return t.find(ctx, r, Lost)
	}
	return t.scan(ctx, block.Ranges{r}, Lost)
}

// A mark is the stored sum of a lost block.
type mark struct {
	offset int64
	sum    Sum
}

// restoreMarks puts back marks that the disk may still have, so that the next write clears them again.
func (t *table) restoreMarks(ctx context.Context, marks []mark) error {
	for _, m := range marks {
		if err := t.visit(ctx, span(m.offset, BlockSize), func(p *page, _ drivers.Range) {
			p.sums[t.slotOf(m.offset)] = m.sum
			t.markDirty(m.offset/t.pageSpan, p)
		}); err != nil {
			return err
		}
	}
	return nil
}
