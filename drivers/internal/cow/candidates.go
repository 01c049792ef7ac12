package cow

import (
	"errors"
	"os"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tree"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

// errRetired means that a layer's maps no longer describe its snapshot, which may have a full copy.
var errRetired = errors.New("the layer is retired")

// Candidates returns the sorted ranges outside of which two versions of one volume are equal. It reads
// the maps of layers and the extents of full copies, but no data.
func Candidates(a, b drivers.VolumeReader) ([]Range, error) {
	for { // Each of the two layers is retired at most once.
		if found, err := findCandidates(a, b); !errors.Is(err, errRetired) {
			return found, err
		}
	}
}

func findCandidates(a, b drivers.VolumeReader) ([]Range, error) {
	if first, second := asLayered(a), asLayered(b); first != nil && second != nil && first.v == second.v {
		return first.written(second)
	}
	return compareFile(a, func(x *os.File) ([]Range, error) {
		return compareFile(b, func(y *os.File) ([]Range, error) { return findUnshared(x, y, max(a.Size(), b.Size())) })
	})
}

func asLayered(volume drivers.VolumeReader) *Snapshot {
	if s, ok := volume.(*Snapshot); ok && !s.layer.isRetired.Load() {
		return s
	}
	return nil
}

// compareFile calls compare with the file that a volume is based on, or nil if there is none. It adds
// the ranges in which the volume may differ from that file.
func compareFile(volume drivers.VolumeReader, compare func(*os.File) ([]Range, error)) (found []Range, err error) {
	switch volume := volume.(type) {
	case File:
		return compare(volume.File)
	case borrowedFile:
		return compare(volume.File.File)
	case *Snapshot:
		if volume.layer.isRetired.Load() {
			err = volume.withFullCopy(func(f *os.File) error {
				found, err = compare(f)
				return err
			})
			return found, err
		}
		if found, err = compare(volume.v.live); err != nil {
			return nil, err
		}
		// The maps come last, so that they include what was overwritten during the comparison.
		written, err := volume.written(nil)
		return block.Union(found, written), errors.Join(err, volume.checkLiveSize())
	}
	return compare(nil)
}

// findUnshared returns the ranges below size in which two files share neither blocks nor holes.
func findUnshared(a, b *os.File, size int64) ([]Range, error) {
	all := block.Ranges{{End: size}}
	if a == nil || b == nil {
		return all, nil
	} else if a == b {
		return nil, nil
	}
	var equal []Range
	// Control keeps the descriptors valid if the volume is closed meanwhile.
	err := blockfile.Control(a, "compare", func(int) error {
		return blockfile.Control(b, "with", func(int) error {
			found, err := tree.KnownEqualRanges(a, b, size)
			for _, r := range found {
				equal = block.AppendRange(equal, Range{Start: r.Start, End: r.End})
			}
			return err
		})
	})
	return all.Without(equal), err
}
