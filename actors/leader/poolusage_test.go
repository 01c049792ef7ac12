package leader

import (
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// TestPoolUsageEmitsOneEventPerLevel checks that a filling pool causes one event per usage level,
// even across leader changes, and no further events while usage hovers around a level.
func TestPoolUsageEmitsOneEventPerLevel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 1)
		var used atomic.Int64 // Usage in percent. Negative means unknown.
		f.free = func(cairn.PoolID) int64 {
			if percent := used.Load(); percent >= 0 {
				return (1 << 50) / 100 * (100 - percent)
			}
			return -1
		}
		c := f.newLeader()
		usageEvents := func() (all []string) {
			for e := range f.machine.View().Events(0) {
				if e.Kind == "pool.full" {
					all = append(all, e.Message())
				}
			}
			return all
		}
		stop := f.startTerm(c)
		used.Store(90)
		advanceTime(time.Minute)
		if got := usageEvents(); len(got) > 0 {
			t.Errorf("events %q were written while a node runs the first release", got)
		}
		f.mustApply(&fsm.RegisterNode{Node: cairn.Node{ID: nodeID(1), Name: string(nodeID(1)), Address: "a", CommandVersion: fsm.CurrentVersion}})
		var want []string
		for _, step := range []struct {
			used int64
			text string
		}{
			{79, ""}, {81, "pool n1/p is 80% full"}, {78, ""}, {81, ""}, {-1, ""}, {96, "pool n1/p is 95% full"}, {94, ""}, {82, ""},
			{97, "pool n1/p is 95% full"}, {70, "pool n1/p has room again"}, {0, ""},
		} {
			used.Store(step.used)
			advanceTime(time.Minute)
			if step.text != "" {
				want = append(want, step.text)
			}
			if got := usageEvents(); !slices.Equal(got, want) {
				t.Fatalf("at %d%%: %q, want %q", step.used, got, want)
			}
			stop()
			stop = f.startTerm(c)
		}
		stop()
	})
}
