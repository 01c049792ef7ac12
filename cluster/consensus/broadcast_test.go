package consensus

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

// TestFollowerSeesWriteWithoutDelay checks that followers see a write without waiting for Raft's
// commit timeout, here at least 10 s. The virtual network has no latency.
func TestFollowerSeesWriteWithoutDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		timing := DefaultTiming()
		timing.Commit = 10 * time.Second
		w := newVirtualCluster(t, 3, timing)
		engines := w.startAll()
		defer w.stopEngines(engines...)
		leader := w.waitForLeader(10*time.Second, engines...)
		if leader == nil {
			t.Fatal("no leader")
		}
		for i := range 5 {
			name := fmt.Sprintf("t%d", i)
			if err := w.createShareType(leader, name); err != nil {
				t.Fatal(err)
			}
			began, maxWait := time.Now(), commitBroadcastDelay
			if i%2 == 1 { // Simulate a follower's ReadIndex request.
				synctest.Wait()
				leader.BroadcastCommitNow()
				maxWait = 0
			}
			index, err := leader.ReadIndex(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			for _, e := range engines {
				if err := e.WaitApplied(t.Context(), index); err != nil {
					t.Fatal(err)
				}
				if e.machine.View().Type(name) == nil {
					t.Errorf("%s lacks %s", e.config.ID, name)
				}
			}
			if waited := time.Since(began); waited > maxWait {
				t.Errorf("write %d: read at all nodes after %v", i, waited)
			}
		}
	})
}
