package mirror

import (
	"fmt"
	"iter"
	"time"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// batchesWithData is like batches, but omits the holes that both replicas have in large ranges. The
// stamps of a sparse volume can cover terabytes, and each MiB of those would need a request.
func (c *comparison) batchesWithData(ranges []drivers.Range) iter.Seq[[]drivers.Range] {
	if !c.skipsHoles || !c.p.r.data.HasSums() { // A mirror of release 0.3.0 lists no extents.
		return batches(ranges, c.p.r.cfg.compareStep)
	}
	return func(yield func([]drivers.Range) bool) {
		var pending block.Ranges
		flush := func() bool {
			for batch := range batches(pending, c.p.r.cfg.compareStep) {
				if !yield(batch) {
					return false
				}
			}
			pending = nil
			return true
		}
		for window := range block.Ranges(ranges).Pieces(c.p.r.cfg.sumsWindow) {
			if window.Len() <= int64(c.p.r.stamps.geometry) { // One region is not worth a round trip.
				pending = append(pending, window)
			} else if pending = append(pending, c.findData(window)...); !flush() {
				return
			}
		}
		flush()
	}
}

// findData returns the blocks in which either replica may have data. Like a hash, a hole may be older
// than writes that both have received since.
func (c *comparison) findData(window drivers.Range) []drivers.Range {
	defer time.AfterFunc(c.timeout, func() { c.fail(fmt.Errorf("did not respond within %s", c.timeout)) }).Stop()
	wait := c.ask(message{kind: kindExtents, Range: checksum.WholeBlocks(window)})
	var own []drivers.Range
	if stored := (drivers.Range{Start: window.Start, End: min(window.End, c.from.Size())}); stored.Len() > 0 {
		own = extentsOrAll(c.ctx, snapshotReader{c.from, c.p}, stored)
	}
	reply, err := wait()
	if err != nil || len(reply) == 0 { // The next request notices a broken link.
		return []drivers.Range{window}
	}
	data := block.Ranges(normalize(append(block.DecodeRanges(reply[1:]), own...), window.End)).Within(window)
	c.record(window.Len()-data.Total(), int64(len(reply)))
	return data
}
