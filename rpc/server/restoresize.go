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
	const mib, logSize = 1 << 20, 64 << 20
	size, needed := from.GetSize(), min(from.GetBytes(), cairn.MaxSize)
	margin := size / 8
	if t := v.FindTypeForCreation(from.GetType()); newType == from.GetType() || t != nil && t.PutsFilesOnVolume() {
		// XFS has probably held these files before, so only its reserves count.
		margin = size/50 + min(size/20, 32*mib)
	}
	if needed+logSize+margin <= size {
		return size
	}
	return min((needed+needed/7)/mib*mib+2*logSize, cairn.MaxSize)
}

// restoreSizeNotes warns if the server has chosen a larger final size than the backup's.
func restoreSizeNotes(req *pb.RestoreBackupRequest, from *pb.Backup, final int64) []string {
	if req.GetSize() != 0 || req.GetOverwrite() != "" || final <= from.GetSize() {
		return nil
	}
	return []string{fmt.Sprintf("warning: it gets %s instead of %s and cannot shrink, because its %s of files may not fit otherwise; to try the old size, restore with that size",
		cairn.FormatSize(final), cairn.FormatSize(from.GetSize()), cairn.FormatSize(from.GetBytes()))}
}
