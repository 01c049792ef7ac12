package node

import (
	"testing"
	"time"

	"github.com/cairn-storage/cairn/internal/assembly"
)

func TestScheduleTimeLimit(t *testing.T) {
	now := time.Date(2026, 3, 2, 1, 20, 0, 0, time.UTC)
	for when, want := range map[string]time.Duration{
		"1m": 10 * time.Minute, "1h": time.Hour, "0 */6 * * *": 6 * time.Hour, "7d": assembly.CopyLimit, "nonsense": assembly.CopyLimit,
	} {
		if got := scheduleTimeLimit(when, now); got != want {
			t.Errorf("%s: %s, want %s", when, got, want)
		}
	}
}
