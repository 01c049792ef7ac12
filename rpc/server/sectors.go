package server

import (
	"cmp"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// sectorSizeOfBackup returns the sector size of a backup's data, or 0 if it is unknown. Backups of
// release 0.5.0 do not record it, but their volume may still exist, and its size never changes.
func sectorSizeOfBackup(v *fsm.View, b *pb.Backup) int64 {
	if origin := v.Share(cairn.ShareID(b.GetShareId())); origin != nil {
		return cmp.Or(b.GetSectorSize(), origin.SectorSize)
	}
	return b.GetSectorSize()
}

// requestSectorSize makes a command create its volume with the sector size of the data that will
// fill it. size is 0 if that is unknown.
func requestSectorSize(v *fsm.View, cmd fsm.Command, size int64) error {
	create, _ := unwrapCreateCommand(cmd)
	volume := &create.Share
	switch ofType := v.FindTypeForCreation(volume.Type).SectorSize(); {
	case size == 0 || !volume.IsVolume():
	case size != cairn.DefaultSectorSize && size != cairn.LargeSectorSize:
		return fmt.Errorf("sector size %d: want %d or %d: %w", size, cairn.DefaultSectorSize, cairn.LargeSectorSize, cairn.ErrInvalid)
	case ofType != 0 && ofType != size:
		return fmt.Errorf("%s: its data needs %d-byte sectors, but type %s has %s=%d; use a type without that spec: %w",
			volume.Ref(), size, volume.Type, cairn.SpecSectorSize, ofType, cairn.ErrInvalid)
	case v.CommandVersion() >= fsm.DataSectorSizeVersion:
		volume.SectorSize = size
	case size != cmp.Or(ofType, cairn.DefaultSectorSize):
		return fmt.Errorf("%s: its data needs %d-byte sectors; use a type with %s=%[2]d, or upgrade every node first: %[4]w", volume.Ref(), size, cairn.SpecSectorSize, cairn.ErrUpgrade)
	}
	return nil
}

// checkSectorSizeOfBackup rejects a backup whose data the hosts of an existing volume would misread.
func checkSectorSizeOfBackup(v *fsm.View, b *pb.Backup, volume *cairn.Share) error {
	if size := sectorSizeOfBackup(v, b); size != 0 && volume.IsVolume() && size != cmp.Or(volume.SectorSize, cairn.DefaultSectorSize) {
		return fmt.Errorf("backup %s: needs %d-byte sectors, which %s does not have; restore it as a new volume: %w", b.GetId(), size, volume.Ref(), cairn.ErrInvalid)
	}
	return nil
}
