package consensus

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

// backUpNodeDir copies the directory of a stopped node, for restoreNodeDir to roll back to.
func (w *virtualCluster) backUpNodeDir(id string) {
	w.replaceDir(id, filepath.Join(w.dir, id+".image"))
}

func (w *virtualCluster) restoreNodeDir(id string) {
	w.replaceDir(id+".image", filepath.Join(w.dir, id))
}

func (w *virtualCluster) replaceDir(from, to string) {
	w.t.Helper()
	if err := os.RemoveAll(to); err != nil {
		w.t.Fatal(err)
	}
	if err := os.CopyFS(to, os.DirFS(filepath.Join(w.dir, from))); err != nil {
		w.t.Fatal(err)
	}
}

// exchangeTime exceeds the time that voters need to exchange their log positions.
const exchangeTime = 10 * time.Second

// expectShareTypeReplicated waits for the engines to catch up with leader and checks that each has
// the named share type.
func (w *virtualCluster) expectShareTypeReplicated(leader *Engine, name string, engines ...*Engine) {
	w.t.Helper()
	index, err := leader.ReadIndex(w.t.Context())
	if err != nil {
		w.t.Fatal(err)
	}
	for _, e := range engines {
		if err := e.WaitApplied(w.t.Context(), index); err != nil {
			w.t.Error(err)
		} else if e.machine.View().Type(name) == nil {
			w.t.Errorf("%s has lost %s, which was acknowledged", e.config.ID, name)
		}
	}
}

// TestRolledBackVoterCannotElectStaleLeader commits an entry on two of three voters, stops all of
// them, and rolls one of the two back to an older image. That node and the third form a majority
// without the entry. They must not elect a leader until the node with the entry returns.
func TestRolledBackVoterCannotElectStaleLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newVirtualCluster(t, 3, DefaultTiming())
		first := w.startAll()
		if leader := w.waitForLeader(exchangeTime, first...); leader == nil || w.createShareType(leader, "old") != nil {
			t.Fatal("no cluster")
		}
		w.stopEngines(first...)
		w.backUpNodeDir("n3")

		second := w.startAll()
		if leader := w.waitForLeader(exchangeTime, second...); leader == nil || w.createShareType(leader, "newer") != nil {
			t.Fatal("no leader or write after all nodes restarted")
		}
		<-time.After(exchangeTime)
		w.setPartitioned("n2", true)
		<-time.After(time.Second)
		leader := w.waitForLeader(exchangeTime, second[0], second[2])
		if leader == nil {
			t.Fatal("no leader with two voters running")
		}
		if err := w.createShareType(leader, "kept"); err != nil {
			t.Fatal(err)
		}
		w.stopEngines(second...)
		w.restoreNodeDir("n3")
		w.setPartitioned("n2", false)

		lagging, rolledBack := w.startNode("n2"), w.startNode("n3")
		if leader := w.waitForLeader(exchangeTime, lagging, rolledBack); leader != nil {
			t.Errorf("%s leads without an entry that was acknowledged", leader.config.ID)
		}
		if !rolledBack.rewind.Behind() {
			t.Error("n3 did not detect its rollback")
		}
		upToDate := w.startNode("n1")
		if leader = w.waitForLeader(exchangeTime, upToDate, lagging, rolledBack); leader == nil {
			t.Fatal("no leader with all voters running")
		}
		w.expectShareTypeReplicated(leader, "kept", upToDate, lagging, rolledBack)
		<-time.After(time.Second)
		if rolledBack.rewind.Behind() {
			t.Error("n3 has caught up but still does not vote")
		}
		w.stopEngines(upToDate)
		if leader = w.waitForLeader(exchangeTime, lagging, rolledBack); leader == nil {
			t.Fatal("no leader, though n3 may vote again")
		}
		w.expectShareTypeReplicated(leader, "kept", lagging, rolledBack)
		w.stopEngines(lagging, rolledBack)
	})
}

// TestSmallClusterElectsLeaderAfterDiskRollback checks that a cluster of one or two voters elects a
// leader after one voter is rolled back. With two voters, no data is lost.
func TestSmallClusterElectsLeaderAfterDiskRollback(t *testing.T) {
	for voters, want := range map[int]string{1: "old", 2: "newer"} {
		synctest.Test(t, func(t *testing.T) {
			w := newVirtualCluster(t, voters, DefaultTiming())
			for _, name := range []string{"old", "newer"} {
				engines := w.startAll()
				if leader := w.waitForLeader(exchangeTime, engines...); leader == nil || w.createShareType(leader, name) != nil {
					t.Fatal("no cluster")
				}
				<-time.After(exchangeTime)
				w.stopEngines(engines...)
				if name == "old" {
					w.backUpNodeDir("n1")
				}
			}
			w.restoreNodeDir("n1")
			engines := w.startAll()
			leader := w.waitForLeader(exchangeTime, engines...)
			if leader == nil {
				t.Fatalf("%d voters: no leader", voters)
			}
			w.expectShareTypeReplicated(leader, want, engines...)
			w.stopEngines(engines...)
		})
	}
}
