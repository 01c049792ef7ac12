package server

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// smbOptionNotes returns what the user should know about a change of a share's SMB options.
func smbOptionNotes(share *cairn.Share, metadata map[string]string) (notes []string) {
	// The caller validates the new keys.
	old, _ := cairn.ParseSMBOptions(share.Protocol, share.Metadata)
	next, _ := cairn.ParseSMBOptions(share.Protocol, metadata)
	if next.HasLargeForks && !old.HasLargeForks || (next.RecycleDays > 0) != (old.RecycleDays > 0) {
		notes = append(notes, "its clients are disconnected once, and may have to open their files again")
	}
	if next.HasLargeForks != old.HasLargeForks {
		notes = append(notes, "large resource forks cannot be turned off again, and hide all files whose names begin with ._")
	}
	if next.RecycleDays == 0 && old.RecycleDays > 0 {
		notes = append(notes, "the files in its recycle bin no longer expire")
	}
	for _, key := range slices.Sorted(maps.Keys(metadata)) {
		if strings.HasPrefix(key, cairn.SMBPrefix) && !cairn.IsSMBOption(key) && metadata[key] != share.Metadata[key] {
			notes = append(notes, fmt.Sprintf("metadata %.60q has no effect; the options are %s, %s and %s", key, cairn.KeyTimeMachine, cairn.KeyLargeForks, cairn.KeyRecycleDays))
		}
	}
	return notes
}

// inheritedOptionNotes names the SMB options that a new share has from the metadata of its origin.
func inheritedOptionNotes(origin map[string]string, share *pb.Share) []string {
	var pairs []string
	for key, value := range cairn.WithSMBOptions(nil, origin) {
		if share.GetMetadata()[key] == value {
			pairs = append(pairs, key+"="+value)
		}
	}
	if slices.Sort(pairs); len(pairs) == 0 {
		return nil
	}
	return []string{"it has the options of the original: " + strings.Join(pairs, ", ")}
}

// cloneNotes reports which SMB settings of its origin a clone has, and which it lacks.
func cloneNotes(v *fsm.View, share *pb.Share) []string {
	origin := v.Share(cairn.ShareID(share.GetSourceShare()))
	if snapshot := v.Snapshot(cairn.SnapshotID(share.GetSourceSnapshot())); snapshot != nil {
		origin = v.Share(snapshot.Share)
	}
	if origin == nil {
		return nil
	}
	notes := inheritedOptionNotes(origin.Metadata, share)
	if origin.Durability() == cairn.DurableOnFlush && share.GetDurability() != "" {
		notes = append(notes, "unlike the original, it has the durability always, which is safer but slower")
	}
	return notes
}
