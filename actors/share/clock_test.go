package share

import (
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func TestRecycleBinIgnoresClockJumps(t *testing.T) {
	const week, month = 7 * 24 * time.Hour, 30 * 24 * time.Hour
	for name, c := range map[string]struct {
		unrecorded time.Duration   // jump just before the deletion
		jumps      []time.Duration // jumps after it
	}{
		"no jump":                  {},
		"off for a month":          {jumps: []time.Duration{month}},
		"ahead and corrected":      {jumps: []time.Duration{month, -month}},
		"deleted while behind":     {-month, []time.Duration{0, month}},
		"deleted while ahead":      {month, []time.Duration{0, -month}},
		"corrected before noticed": {-month, []time.Duration{month}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			isPurged := func() bool {
				plan := func(r Runner) []Step {
					return Plan(f.View(), f.View().Share("s"), Input{Runner: r, Node: "n1", Now: f.now}).Steps
				}
				return len(plan(ByShare))+len(plan(ByDeputy)) > 0
			}
			f.mustApply(&fsm.RecordClock{})
			f.now = f.now.Add(c.unrecorded)
			f.mustApply(&fsm.DeleteShare{ID: "s", Recycle: true})
			for _, jump := range c.jumps {
				if f.now = f.now.Add(jump); isPurged() {
					t.Fatalf("purged after a jump by %s", jump)
				}
				f.mustApply(&fsm.RecordClock{})
			}
			start := f.now
			for !isPurged() && f.now.Sub(start) <= week {
				f.now = f.now.Add(cairn.MaxClockGap)
				f.mustApply(&fsm.RecordClock{})
			}
			if got := f.now.Sub(start); got != week {
				t.Errorf("retained for %s, want %s", got, week)
			}
		})
	}
}

func TestRetentionFollowsTheLog(t *testing.T) {
	for _, keep := range []string{"2", "2x1d"} {
		f := newFixture(t)
		f.mustApply(&fsm.SetSchedule{Share: "s", Schedule: cairn.Schedule{When: "1h", Keep: keep}})
		for _, day := range []int{30, 31, 1, 2} {
			f.now = time.Date(2027, 1, day, 1, 20, 0, 0, time.UTC)
			f.reconcile(f.first)
			f.reconcile(f.first)
		}
		if got, want := f.snapshotNames(), "auto-20270101-0120 auto-20270102-0120"; got != want {
			t.Errorf("keep %s: %s, want %s", keep, got, want)
		}
	}
}
