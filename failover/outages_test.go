package failover

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn/fsm"
)

// TestRaftSnapshotRestoreResetsDownTime checks that restoring a Raft snapshot resets each node's
// measured downtime. A node that is down may have been up in the skipped log entries.
func TestRaftSnapshotRestoreResetsDownTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 2)
		w := newOutageTracker(f, DefaultTiming())
		w.handleChanges(nil)
		f.markNodeDown(1)
		w.handleChanges([]fsm.Change{{Table: fsm.TableNodes, Key: "n1"}})
		advanceTime(time.Minute)
		if since := time.Since(w.lastPossibleWriteTime("n1")); since != time.Minute {
			t.Errorf("n1 has not written for %s, want %s", since, time.Minute)
		}
		w.handleChanges(nil)
		if since := time.Since(w.lastPossibleWriteTime("n1")); since != 0 {
			t.Errorf("n1 is assumed not to have written for %s, want 0s", since)
		}
		if !w.hasOutages() {
			t.Error("no outage is tracked")
		}
	})
}
