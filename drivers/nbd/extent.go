package nbd

import (
	"context"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// extent is a range of a device that is either data or a hole. A hole reads as zeros.
type extent struct {
	length int64
	hole   bool
}

type extentFinder interface {
	Extents(ctx context.Context, r drivers.Range) ([]drivers.Range, error)
}

// A long range is searched in growing windows. QEMU requests one extent at a time, so the size of
// the first window depends on the number of extents.
const (
	windowPerExtent = 128 << 10
	maxFirstWindow  = 4 << 20
)

// listExtents returns the first extents between offset and end, in order: at least one and at most
// limit.
func listExtents(ctx context.Context, d extentFinder, offset, end int64, limit int) (found []extent, err error) {
	var data []drivers.Range
	at := offset
	for window := min(int64(limit)*windowPerExtent, maxFirstWindow); at < end && len(data) <= (limit+1)/2; window *= 4 {
		r := drivers.Range{Start: at, End: min(end, at+window)}
		more, err := d.Extents(ctx, r)
		if err != nil {
			return nil, err
		}
		data, at = block.Union(data, more), r.End
	}
	for _, r := range data {
		if r.Start > offset {
			found = append(found, extent{r.Start - offset, true})
		}
		found, offset = append(found, extent{r.Len(), false}), r.End
	}
	if at > offset {
		found = append(found, extent{at - offset, true})
	}
	return found[:min(len(found), limit)], nil
}
