package failover

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn/fsm"
)

// TestWatchAfterARestore: what was between is not known, so a node that is down may have been up.
func TestWatchAfterARestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 2)
		w := newWatch(f, DefaultTiming())
		w.changed(nil)
		f.down(1)
		w.changed([]fsm.Change{{Table: fsm.TableNodes, Key: "n1"}})
		after(time.Minute)
		if since := time.Since(w.lastWrite("n1")); since != time.Minute {
			t.Errorf("n1 has not written for %s, want %s", since, time.Minute)
		}
		w.changed(nil)
		if since := time.Since(w.lastWrite("n1")); since != 0 {
			t.Errorf("n1 is believed to have been silent for %s", since)
		}
		if !w.busy() {
			t.Error("nothing is waited for")
		}
	})
}
