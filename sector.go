package cairn

import "strconv"

// SpecSectorSize is the extra spec that chooses the sector size of a type's new volumes.
const SpecSectorSize = "sector_size"

// The logical sector sizes that a volume can have, in bytes.
const (
	DefaultSectorSize = 512
	LargeSectorSize   = 4096
)

// SectorSize returns the sector size that the type specifies for its volumes, or 0 if it specifies none.
func (t *ShareType) SectorSize() int64 {
	for _, size := range []int64{DefaultSectorSize, LargeSectorSize} {
		if t.Specs[SpecSectorSize] == strconv.FormatInt(size, 10) {
			return size
		}
	}
	return 0
}
