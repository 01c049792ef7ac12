package cow

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

const (
	// unitSize is the unit of copying ahead.
	unitSize = 256 << 10
	// A unit is busy once the head has busySize of it. So scattered writes use no more space than
	// their own size, and dense ones about as much as with fixed units of 64 KiB at worst.
	busySize = 16 << 10
	// minFreePercent of the file system must be free for copying ahead.
	minFreePercent = 20
	// A batch of manyRanges, as from a write log, shares its syncs well enough.
	manyRanges = 256
)

// planAhead returns the blocks that the head lacks, and that hosts will probably overwrite soon
// after the needed ones: the rest of each unit that is busy, or that a sequential writer enters.
func (v *Volume) planAhead(head *layer, needed block.Ranges, size int64) (ahead []Range, err error) {
	if len(needed) >= manyRanges {
		return nil, nil
	}
	for r := range needed.Pieces(unitSize) {
		start := r.Start / unitSize * unitSize
		unit := wholeBlocks(Range{Start: start, End: min(start+unitSize, size)})
		evidence := unit
		if r.Start == start && start > 0 {
			evidence.Start -= busySize
		}
		has, _, err := head.bits.split([]Range{evidence})
		if err != nil {
			return nil, err
		}
		if block.Ranges(has).Total() >= busySize {
			ahead = append(ahead, block.Ranges{unit}.Without(has)...)
		}
	}
	if ahead = block.Union(ahead).Without(needed); len(ahead) == 0 {
		return nil, nil
	}
	var fs unix.Statfs_t
	if err := v.statFS(v.dir, &fs); err != nil || 100*fs.Bavail < minFreePercent*fs.Blocks {
		return nil, err
	}
	return ahead, nil
}

// storeAhead is store for the needed blocks and some more. After an error it frees the latter,
// unless their bits may have reached the disk.
func (v *Volume) storeAhead(head *layer, live drivers.VolumeReader, needed, ahead []Range) error {
	all := block.Union(needed, ahead)
	if err := v.storeBlocks(head, live, all, nil); err != nil {
		if head.bits.hasUnsyncedBits() {
			return err
		}
		return errors.Join(err, v.dropBlocks(head, ahead))
	}
	return v.addToMap(head, all)
}
