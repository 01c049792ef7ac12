package server

import (
	"fmt"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// A backup records only the name of its type, and each of cairn.YieldingTypes gives up its name to an
// operator's type.

// yieldingTypeOfBackup returns the built-in type that can have had the name of the backup's type, or
// nil.
func yieldingTypeOfBackup(b *pb.Backup) *cairn.ShareType {
	t, isVolume := yieldingTypeOfName(b.GetType()), strings.HasPrefix(b.GetShare(), string(cairn.KindVolume)+"/")
	if t == nil || isVolume != (t.Format == cairn.FormatBlock) {
		return nil
	}
	return t
}

// yieldingTypeOfName also recognizes the names that a built-in type gets when it yields.
func yieldingTypeOfName(name string) *cairn.ShareType {
	original, _, _ := strings.Cut(name, "-builtin")
	return cairn.YieldingType(original)
}

// typeOfBackup returns the current name of a backup's type.
func typeOfBackup(v *fsm.View, b *pb.Backup) string {
	builtIn := yieldingTypeOfBackup(b)
	if builtIn == nil {
		return b.GetType()
	}
	// A type that is newer than the backup cannot be its type. The time lacks its fraction of a second.
	at, err := time.Parse(time.RFC3339, b.GetCreatedAt())
	if err != nil {
		return b.GetType()
	}
	named := v.FindTypeForCreation(b.GetType())
	if named != nil && (named.Replication == cairn.ReplicationSync || named.CreatedAt < at.UnixNano()) {
		return b.GetType()
	}
	for t := range v.Types() {
		isBuiltIn := yieldingTypeOfName(t.Name) != nil && t.Description == builtIn.Description && v.OfferedType(t.Name) != nil
		if isBuiltIn && (named == nil || t.CreatedAt < at.Add(time.Second).UnixNano()) {
			return t.Name
		}
	}
	if named == nil && v.UnstoredType(builtIn.Name) != nil {
		return builtIn.Name
	}
	return b.GetType()
}

// restoreTypeNotes warns if a share may lose its checksums, as in a cluster that never had it.
func restoreTypeNotes(v *fsm.View, req *pb.RestoreBackupRequest, from *pb.Backup) []string {
	if req.GetType() != "" || req.GetOverwrite() != "" || yieldingTypeOfBackup(from) == nil {
		return nil
	}
	t, origin := v.FindTypeForCreation(typeOfBackup(v, from)), v.Share(cairn.ShareID(from.GetShareId()))
	if t == nil || t.Replication == cairn.ReplicationSync || origin != nil && origin.Type == t.Name {
		return nil
	}
	return []string{fmt.Sprintf("warning: it gets your type %s, which has no checksums, but the backup may be of the built-in type of that name; to have checksums, choose a synchronous type", t.Name)}
}
