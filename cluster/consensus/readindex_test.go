package consensus

import (
	"testing"
	"testing/synctest"
)

// TestIsolatedLeaderServesNoReads reads before the leader notices that it is isolated. The other
// nodes could have elected a leader and committed more, so its state may be stale.
func TestIsolatedLeaderServesNoReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newVirtualCluster(t, 3, DefaultTiming())
		engines := w.startAll()
		defer w.stopEngines(engines...)
		leader := w.waitForLeader(exchangeTime, engines...)
		if leader == nil {
			t.Fatal("no leader")
		}
		if _, err := leader.ReadIndex(t.Context()); err != nil {
			t.Fatal(err)
		}
		w.setPartitioned(string(leader.config.ID), true)
		if _, err := leader.ReadIndex(t.Context()); err == nil {
			t.Error("an isolated leader has served a read")
		}
	})
}
