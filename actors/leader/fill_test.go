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

// TestTellFill: operators hear of a pool that fills up once for each level, also when another node leads, and not of one that hovers around a level.
func TestTellFill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 1)
		var used atomic.Int64 // percent; negative: not known
		f.free = func(cairn.PoolID) int64 {
			if percent := used.Load(); percent >= 0 {
				return (1 << 50) / 100 * (100 - percent)
			}
			return -1
		}
		c := f.controller()
		told := func() (all []string) {
			for e := range f.machine.View().Events(0) {
				if e.Kind == "pool.full" {
					all = append(all, e.Message())
				}
			}
			return all
		}
		stop := f.lead(c)
		used.Store(90)
		after(time.Minute)
		if got := told(); len(got) > 0 {
			t.Errorf("nodes of the first release are told %q", got)
		}
		f.must(&fsm.RegisterNode{Node: cairn.Node{ID: nodeID(1), Name: string(nodeID(1)), Address: "a", CommandVersion: fsm.CurrentVersion}})
		var want []string
		for _, step := range []struct {
			used int64
			text string
		}{
			{79, ""}, {81, "pool n1/p is 80% full"}, {78, ""}, {81, ""}, {-1, ""}, {96, "pool n1/p is 95% full"}, {94, ""}, {82, ""},
			{97, "pool n1/p is 95% full"}, {70, "pool n1/p has room again"}, {0, ""},
		} {
			used.Store(step.used)
			after(time.Minute)
			if step.text != "" {
				want = append(want, step.text)
			}
			if got := told(); !slices.Equal(got, want) {
				t.Fatalf("at %d%%: %q, want %q", step.used, got, want)
			}
			stop()
			stop = f.lead(c)
		}
		stop()
	})
}
