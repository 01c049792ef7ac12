package server

import (
	"fmt"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// A backup records only the name of its type, and the built-in type local gives up its name to an
// operator's type.

// mayBeOfLocalType reports whether a backup is of a volume whose type had a name that the built-in
// type local can have.
func mayBeOfLocalType(b *pb.Backup) bool {
	return strings.HasPrefix(b.GetShare(), string(cairn.KindVolume)+"/") && isNameOfLocalType(b.GetType())
}

func isNameOfLocalType(name string) bool {
	return name == cairn.LocalType || strings.HasPrefix(name, cairn.LocalType+"-builtin")
}

// typeOfBackup returns the current name of a backup's type.
func typeOfBackup(v *fsm.View, b *pb.Backup) string {
	if !mayBeOfLocalType(b) {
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
	builtIn := cairn.YieldingType(cairn.LocalType)
	for t := range v.Types() {
		isLocal := isNameOfLocalType(t.Name) && t.Description == builtIn.Description && v.OfferedType(t.Name) != nil
		if isLocal && (named == nil || t.CreatedAt < at.Add(time.Second).UnixNano()) {
			return t.Name
		}
	}
	if named == nil && v.UnstoredType(cairn.LocalType) != nil {
		return cairn.LocalType
	}
	return b.GetType()
}

// restoreTypeNotes warns if a volume may lose its checksums, as in a cluster that never had it.
func restoreTypeNotes(v *fsm.View, req *pb.RestoreBackupRequest, from *pb.Backup) []string {
	if req.GetType() != "" || req.GetOverwrite() != "" || !mayBeOfLocalType(from) {
		return nil
	}
	t, origin := v.FindTypeForCreation(typeOfBackup(v, from)), v.Share(cairn.ShareID(from.GetShareId()))
	if t == nil || t.Replication == cairn.ReplicationSync || origin != nil && origin.Type == t.Name {
		return nil
	}
	return []string{fmt.Sprintf("warning: it gets your type %s, which has no checksums, but the backup may be of the built-in type of that name; to have checksums, choose a synchronous type", t.Name)}
}
