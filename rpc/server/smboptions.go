package server

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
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
