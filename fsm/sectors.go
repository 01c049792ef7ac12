package fsm

import (
	"cmp"

	"github.com/cairn-storage/cairn"
)

// fixSectorSize sets the sector size of a new volume. Partition tables and file systems depend on it,
// so a clone has that of its origin, and a managed disk gets one only if its type specifies it.
func (c *CreateShare) fixSectorSize(tx *Tx, row *cairn.Share) error {
	if !tx.knows(SectorSizeVersion) || !row.Volume() {
		return nil
	}
	t := tx.Type(row.Type)
	switch {
	case row.CopyOf != "":
		row.SectorSize = tx.Share(row.CopyOf).SectorSize
	case row.Source != "":
		row.SectorSize = tx.Share(tx.Snapshot(row.Source).Share).SectorSize
	case c.Adopt != "":
		row.SectorSize = t.SectorSize()
	default:
		row.SectorSize = cmp.Or(t.SectorSize(), cairn.DefaultSectorSize)
	}
	if err := tx.checkSectorSize(row, t); err != nil {
		return err
	}
	return checkSectorMultiple(row, row.Size)
}

// checkSectorSize rejects a type that specifies another sector size than the volume's data has.
func (tx *Tx) checkSectorSize(s *cairn.Share, t *cairn.ShareType) error {
	if size := t.SectorSize(); tx.knows(SectorSizeVersion) && size != 0 && size != s.SectorSize {
		return cause(cairn.ErrPrecondition, "%s: its data was not created with %s=%d, which type %s specifies; a sector size cannot change, so use a type without that spec",
			s.Ref(), cairn.SpecSectorSize, size, t.Name)
	}
	return nil
}

// checkSectorMultiple rejects a size that ends within a large sector. Volumes with small sectors have
// always accepted any size.
func checkSectorMultiple(s *cairn.Share, size int64) error {
	if s.SectorSize > cairn.DefaultSectorSize && size%s.SectorSize != 0 {
		return cause(cairn.ErrInvalid, "%s: size %d: want a multiple of its sector size, %d bytes", s.Ref(), size, s.SectorSize)
	}
	return nil
}
