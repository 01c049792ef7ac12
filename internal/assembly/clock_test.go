package assembly

import (
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
)

func TestClockJumpRaisesNoLastingAlarm(t *testing.T) {
	const day = 24 * time.Hour
	for name, c := range map[string]struct {
		jump, age time.Duration
		isAlarm   bool
	}{
		"no jump":           {},
		"off for a weekend": {jump: 2 * day},
		"a month ahead":     {30 * day, time.Minute, true},
		"back":              {-2 * time.Hour, time.Minute, true},
		"an hour later":     {30 * day, time.Hour, false},
	} {
		at := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
		if err := checkClockJump(cairn.ClockRecord{Jump: int64(c.jump), JumpedAt: at.UnixNano()}, at.Add(c.age)); (err != nil) != c.isAlarm {
			t.Errorf("%s: %v", name, err)
		}
	}
}
