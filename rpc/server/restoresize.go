package server

import (
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// restoreSizeOnVolume returns the size for the files of a backup on a volume, which can neither shrink
// nor grow during the restore. That is their old size if they fit.
func restoreSizeOnVolume(v *fsm.View, from *pb.Backup, newType string) int64 {
	t := v.FindTypeForCreation(from.GetType())
	return fsm.RestoreSizeOnVolume(from.GetSize(), from.GetBytes(), newType == from.GetType() || t != nil && t.PutsFilesOnVolume())
}

// restoreSizeNotes warns if the server has chosen a larger final size than the backup's.
func restoreSizeNotes(req *pb.RestoreBackupRequest, from *pb.Backup, final int64) []string {
	if req.GetSize() != 0 || req.GetOverwrite() != "" || final <= from.GetSize() {
		return nil
	}
	return []string{fmt.Sprintf("warning: it gets %s instead of %s and cannot shrink, because its %s of files may not fit otherwise; to try the old size, restore with that size",
		cairn.FormatSize(final), cairn.FormatSize(from.GetSize()), cairn.FormatSize(from.GetBytes()))}
}
