package fsm

import (
	"cmp"

	"github.com/cairn-storage/cairn"
)

// setSectorSize sets the sector size of a new volume. Partition tables and file systems depend on
// it, so a clone inherits its origin's sector size, and an adopted disk gets one only if its type
// specifies it. The command has a sector size if it is known for the data of a restore or import.
func (c *CreateShare) setSectorSize(tx *Tx, row *cairn.Share) error {
	if !tx.hasVersion(SectorSizeVersion) || !row.IsVolume() {
		return nil
	}
	t := tx.Type(row.Type)
	switch {
	case row.CopyOf != "":
		row.SectorSize = tx.Share(row.CopyOf).SectorSize
	case row.Source != "":
		row.SectorSize = tx.Share(tx.Snapshot(row.Source).Share).SectorSize
	case row.SectorSize != 0 && tx.hasVersion(DataSectorSizeVersion):
		if row.SectorSize != cairn.DefaultSectorSize && row.SectorSize != cairn.LargeSectorSize {
			return wrapf(cairn.ErrInvalid, "%s: sector size %d: want %d or %d", row.Ref(), row.SectorSize, cairn.DefaultSectorSize, cairn.LargeSectorSize)
		}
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

// checkSectorSize rejects a type that specifies a sector size different from the volume's.
// finishRetype stores the error's text in a replicated event, so changing the text needs a command
// version.
func (tx *Tx) checkSectorSize(s *cairn.Share, t *cairn.ShareType) error {
	if size := t.SectorSize(); tx.hasVersion(SectorSizeVersion) && size != 0 && size != s.SectorSize {
		return wrapf(cairn.ErrPrecondition, "%s: its data was not created with %s=%d, which type %s specifies; a sector size cannot change, so use a type without that spec",
			s.Ref(), cairn.SpecSectorSize, size, t.Name)
	}
	return nil
}

// checkSectorMultiple rejects a size that is not a multiple of the volume's sector size. Volumes
// with the default sector size accept any size, unless they are encrypted.
func checkSectorMultiple(s *cairn.Share, size int64) error {
	if s.IsEncrypted() && size%cairn.DefaultSectorSize != 0 {
		return wrapf(cairn.ErrInvalid, "%s: size %d: want a multiple of %d bytes, which is the unit of encryption", s.Ref(), size, cairn.DefaultSectorSize)
	}
	if s.SectorSize > cairn.DefaultSectorSize && size%s.SectorSize != 0 {
		return wrapf(cairn.ErrInvalid, "%s: size %d: want a multiple of its sector size, %d bytes", s.Ref(), size, s.SectorSize)
	}
	return nil
}
