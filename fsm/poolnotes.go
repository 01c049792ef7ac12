package fsm

import (
	"strings"

	"github.com/cairn-storage/cairn"
)

// LimitPoolNotes returns as many of a pool's notes as RegisterPools accepts, warnings first.
// Otherwise a pool with many problems could not be registered at all.
func LimitPoolNotes(notes []string) []string {
	var fitted []string
	size := 0
	for _, wantWarning := range []bool{true, false} {
		for _, note := range notes {
			if strings.HasPrefix(note, cairn.WarningPrefix) == wantWarning && len(fitted) < maxNotes && size+len(note) <= maxDescription {
				fitted, size = append(fitted, note), size+len(note)
			}
		}
	}
	return fitted
}
