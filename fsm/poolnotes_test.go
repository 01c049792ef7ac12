package fsm

import (
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestLimitPoolNotes(t *testing.T) {
	long, warning := strings.Repeat("x", maxDescription-5), cairn.WarningPrefix+"full"
	for name, test := range map[string]struct{ notes, want []string }{
		"order":    {[]string{"a", warning, "b"}, []string{warning, "a", "b"}},
		"too long": {[]string{long, warning, "b"}, []string{warning, "b"}},
		"too many": {slices.Repeat([]string{"a"}, maxNotes+1), slices.Repeat([]string{"a"}, maxNotes)},
	} {
		if got := LimitPoolNotes(test.notes); !slices.Equal(got, test.want) {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}
