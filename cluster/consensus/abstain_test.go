package consensus

import (
	"testing"
	"testing/synctest"
	"time"
)

// With two voters, the former leader would win half of the elections if it did not abstain.
func TestResignedLeaderLeavesElectionToOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newVirtualCluster(t, 2, DefaultTiming())
		engines := w.startAll()
		defer w.stopEngines(engines...)
		limit := headStart * w.timing.Heartbeat
		resign := func() *Engine {
			t.Helper()
			time.Sleep(2 * limit)
			leader := w.waitForLeader(time.Minute, engines...)
			if leader == nil {
				t.Fatal("no leader")
			}
			leader.Resign()
			return leader
		}
		for range 10 {
			old := resign()
			if time.Sleep(limit); old.Leading() {
				t.Fatal("the node that resigned leads")
			}
		}
		resign()
		for _, e := range engines {
			e.Abstain()
		}
		if time.Sleep(limit / 2); w.waitForLeader(time.Millisecond, engines...) != nil {
			t.Error("a node that abstains was elected")
		}
		if w.waitForLeader(time.Minute, engines...) == nil {
			t.Error("no leader, although abstention has ended")
		}
	})
}
