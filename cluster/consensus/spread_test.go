package consensus

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

// TestReadAfterWriteAtAFollower reads at followers what has just been written. Raft would tell them of the commit after its commit timeout, here
// 10 s or more; nothing in this network takes time.
func TestReadAfterWriteAtAFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		timing := DefaultTiming()
		timing.Commit = 10 * time.Second
		w := newWorld(t, 3, timing)
		engines := w.startAll()
		defer w.stop(engines...)
		leader := w.leader(10*time.Second, engines...)
		if leader == nil {
			t.Fatal("no leader")
		}
		for i := range 5 {
			name := fmt.Sprintf("t%d", i)
			if err := w.apply(leader, name); err != nil {
				t.Fatal(err)
			}
			began, most := time.Now(), spreadDelay
			if i%2 == 1 { // as when a follower asks for the index
				synctest.Wait()
				leader.SpreadNow()
				most = 0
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
					t.Errorf("%s has not %s", e.config.ID, name)
				}
			}
			if waited := time.Since(began); waited > most {
				t.Errorf("write %d: read at all nodes after %v", i, waited)
			}
		}
	})
}
