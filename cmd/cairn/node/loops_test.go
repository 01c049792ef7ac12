package node

import (
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
)

func TestScheduleLimit(t *testing.T) {
	now := time.Date(2026, 3, 2, 1, 20, 0, 0, time.UTC)
	for when, want := range map[string]time.Duration{
		"1m": 10 * time.Minute, "1h": time.Hour, "0 */6 * * *": 6 * time.Hour, "7d": copyLimit, "nonsense": copyLimit,
	} {
		if got := scheduleLimit(when, now); got != want {
			t.Errorf("%s: %s, want %s", when, got, want)
		}
	}
}

func TestWarningsOf(t *testing.T) {
	if err := warningsOf([]string{"no reflink"}); err != nil {
		t.Errorf("a note that only informs: %v", err)
	}
	err := warningsOf([]string{cairn.WarningPrefix + "one", "no reflink", cairn.WarningPrefix + "two"})
	if err == nil || err.Error() != "one; two" {
		t.Errorf("got %v, want both warnings", err)
	}
}
