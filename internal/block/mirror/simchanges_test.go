package mirror

import (
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/changes"
)

// recordedVersion is a snapshot, or what a replica would start with after a power failure.
type recordedVersion struct {
	name   string
	record *changes.Record // or nil
	data   sectors
	recent block.Ranges // which the start would add to the record
}

// checkRecord compares what the records say about a new version and some earlier ones, of any replica,
// with their real difference.
func (w *world) checkRecord(v recordedVersion) {
	if v.record == nil {
		return
	}
	v.record.Add(v.recent...)
	w.recorded = append(w.recorded, v)
	last := len(w.recorded) - 1
	for _, i := range []int{last - 1, last - 2, w.rng.IntN(last + 1)} {
		other := w.recorded[max(0, i)]
		size := int64(max(len(v.data), len(other.data))) * sectorSize
		var different block.Ranges
		for d := range changes.Diff(w.ctx, v.record, other.record, drivers.Range{End: size}) {
			different = block.Union(different, d.Ranges)
		}
		var sinceMark block.Ranges // what a backup of v would read after one of other
		if visitChangesSince(w.ctx, v.record, markOf(w.ctx, other.record), drivers.Range{End: size}, func(r drivers.Range) {
			sinceMark = block.AppendRange(sinceMark, r)
		}) == nil {
			w.counts["sectors that a backup skips"] += int((size - sinceMark.Total()) / sectorSize)
			different = different.Intersect(sinceMark)
		}
		for part := range (block.Ranges{{End: size}}).Without(different).Pieces(sectorSize) {
			w.counts["sectors recorded as equal"]++
			if sector := int(part.Start / sectorSize); !w.agree(sector, v.data.at(sector), other.data.at(sector)) {
				w.failf("the records miss that sector %d differs between %s and %s", sector, v.name, other.name)
			}
		}
	}
}

// damageRecord flips, erases or misplaces a page of the record of changes, or drops its write.
func (w *world) damageRecord(n *node) {
	page := func() int { return firstSumPage + 2*sumStripePages + w.rng.IntN(changes.PagesPer256MiB) }
	if i := page(); i < len(n.sums.disk) {
		w.logf("%s: page %d of the record is damaged", n.id, i)
		old := n.sums.disk[i]
		n.sums.isDirty[i] = false
		n.sums.corrupt(i, []string{flipByte(old, w.rng.IntN(16)), "", n.sums.disk[page()], old}[w.rng.IntN(4)])
	}
}
