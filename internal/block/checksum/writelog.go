package checksum

import (
	"context"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// maxLoads limits the pages that one call reads at the same time.
const maxLoads = 16

// writeLog is a layer below that tells after a crash what has changed. It retains a change until a
// checkpoint that starts after its end, and so has its sums. writelog.Device documents the methods.
type writeLog interface {
	block.Device
	BeginWrite(ctx context.Context, p []byte, offset int64) (end func(), err error)
	BeginZero(ctx context.Context, r drivers.Range, mayPunch, isRedundant bool) (end func(), err error)
	SyncRecords() error
}

type withoutLog struct{ block.Device }

func (w withoutLog) BeginWrite(ctx context.Context, p []byte, offset int64) (func(), error) {
	return func() {}, w.Write(ctx, p, offset)
}

func (w withoutLog) BeginZero(ctx context.Context, r drivers.Range, mayPunch, _ bool) (func(), error) {
	return func() {}, w.Zero(ctx, r, mayPunch)
}

func (withoutLog) SyncRecords() error { return nil }

// splitChange returns an end that is valid whether or not apply is called.
func splitChange(begin func() (func(), error)) (apply func() error, end func()) {
	ended := func() {}
	return func() (err error) { ended, err = begin(); return err }, func() { ended() }
}

// hasOnlyZeros reports whether certain sums say so about the blocks of a range.
func (d *Device) hasOnlyZeros(ctx context.Context, r drivers.Range) bool {
	t := d.table.Load()
	if t == nil || r.Len() == 0 {
		return false
	}
	used, err := t.extents(ctx, r)
	if err != nil || len(used) > 0 {
		return false
	}
	t.detectStalePages(ctx)
	uncertain, _ := d.Uncertain()
	return len(uncertain.Within(r)) == 0
}

// Restore sets the sums that a write log has for blocks, by their offsets. Those that are None or in doubt
// become uncertain, and all do after an error. The device must have sums, and no change may have run.
func (d *Device) Restore(ctx context.Context, sums map[int64]Sum, doubts block.Ranges) error {
	var all, known block.Ranges
	for _, offset := range slices.Sorted(maps.Keys(sums)) {
		if all = block.AppendRange(all, span(offset, BlockSize)); sums[offset] != None {
			known = block.AppendRange(known, span(offset, BlockSize))
		}
	}
	known = known.Without(doubts)
	t := d.table.Load()
	t.mu.Lock()
	t.distrust(block.Union(all, doubts)...) // The copies of their pages may differ without damage.
	losses := t.losses
	t.mu.Unlock()
	var loads errgroup.Group
	loads.SetLimit(maxLoads)
	for run := range known.Pieces(t.pageSpan) {
		var list []Sum
		for offset := run.Start; offset < run.End; offset += BlockSize {
			list = append(list, sums[offset])
		}
		loads.Go(func() error { return t.set(ctx, run, list, confirming) })
	}
	if err := loads.Wait(); err != nil {
		return err
	}
	return t.trust(known, losses)
}

// Prefetch reads the sums at the start of several ranges at the same time. It leaves errors to the
// requests that need them.
func (d *Device) Prefetch(ctx context.Context, ranges []drivers.Range) {
	t := d.table.Load()
	if t == nil || len(ranges) < 2 {
		return
	}
	var loads errgroup.Group
	loads.SetLimit(maxLoads)
	for _, r := range ranges {
		loads.Go(func() error { return t.visit(ctx, WholeBlocks(span(r.Start, 1)), func(*page, drivers.Range) {}) })
	}
	_ = loads.Wait()
}
