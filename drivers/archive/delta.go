package archive

import (
	"cmp"
	"context"
	"os"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// minDeltaSize is the file size from which only changed ranges are sent. Sending a smaller file is
// cheaper than comparing it.
const minDeltaSize = 1 << 20

// fileDelta lists the ranges in which a file differs from the base's file: new data and new holes.
type fileDelta struct{ data, holes extents }

func computeDelta(ctx context.Context, file, before *os.File, size int64) (c fileDelta, err error) {
	return c, tree.Differences(ctx, file, before, size, func(d tree.Difference) error {
		c.addDifference(d)
		return nil
	})
}

func (c *fileDelta) addDifference(d tree.Difference) {
	one := extent{d.Start, d.End - d.Start}
	if d.Zero && one.size >= minHoleSize && len(c.holes) < maxExtents {
		c.holes = append(c.holes, one)
	} else {
		c.data = c.data.appendMerged(one, 1)
	}
}

// encodeHolesAndListDataRanges stores the holes in the PAX records and returns the data ranges to
// send.
func (c *fileDelta) encodeHolesAndListDataRanges(records map[string]string) extents {
	records[recordHoles] = cmp.Or(c.holes.String(), noExtents)
	return c.data.mergeToLimit(maxExtents)
}
