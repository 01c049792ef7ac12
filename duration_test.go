package cairn_test

import (
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
)

func TestParseDuration(t *testing.T) {
	for text, want := range map[string]time.Duration{"90s": 90 * time.Second, "2d": 48 * time.Hour, "": 0, "d": 0, "-1d": 0, "1.5d": 0, "213504d": 0} {
		if got, err := cairn.ParseDuration(text); got != want || (err != nil) != (want == 0) {
			t.Errorf("%q: got %s and %v, want %s", text, got, err, want)
		}
	}
}
