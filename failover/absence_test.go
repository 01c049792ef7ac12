package failover

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// The standby on n2 returns only after n1 has died, so it cannot get in sync again.
func TestFailoverToStandbyWhoseNodeWasDown(t *testing.T) {
	succeeds := func(*cairn.ReplicaHave) {}
	for name, test := range map[string]struct {
		kind      string
		lag       time.Duration
		meanwhile func(*fixture)
		active    int
		reason    string
	}{
		"it was briefly away":  {"auto", 50 * time.Second, nil, 2, ""},
		"it was away for long": {"auto", 70 * time.Second, nil, 1, "is out_of_sync"},
		"within max_rpo":       {"strict", time.Second, nil, 2, ""},
		"beyond max_rpo":       {"strict", 50 * time.Second, nil, 1, "but type strict allows"},
		"failover is manual":   {"manual", time.Second, nil, 1, "leaves failover to an operator"},
		"it lacks a snapshot":  {"auto", time.Second, func(f *fixture) { f.createSnapshot("new", 1) }, 1, "is out_of_sync"},
		"it has missed a revert": {"auto", time.Second, func(f *fixture) {
			f.mustApply(&fsm.RevertShare{ID: "a", Snapshot: "old", Task: "revert"})
			for range 3 { // The check, the revert, and the export.
				f.reportReplica("a", 1, succeeds)
			}
		}, 1, "is out_of_sync"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t, 2)
				f.upgradeNodes()
				f.addShare("a", test.kind, 1, 2)
				f.createSnapshot("old", 1, 2)
				f.setSyncPoint("a", 2, 1, 5, test.lag)
				f.markNodeDown(2)
				if test.meanwhile != nil {
					test.meanwhile(f)
				}
				c := f.newController()
				defer f.startTerm(c)()
				f.markNodeDown(1)
				advanceTime(time.Hour)
				f.markNodeUp(2)
				advanceTime(time.Minute)
				f.wantShareActiveOnNode("a", test.active)
				f.wantWaitReason(c, "a", test.reason)
			})
		})
	}
}

// createSnapshot creates a snapshot of share "a", which the nodes then have.
func (f *fixture) createSnapshot(id cairn.SnapshotID, nodes ...int) {
	f.Helper()
	f.mustApply(&fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: id, Share: "a", Name: string(id)}})
	for _, node := range nodes {
		r := f.View().Replica(replicaID("a", node))
		f.mustApply(&fsm.ReportReplica{
			Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: r.Have, Snapshots: []fsm.SnapshotHave{{Snapshot: id, Have: cairn.Present}},
		})
	}
	if status := f.View().Snapshot(id).Status; status != cairn.StatusAvailable {
		f.Fatalf("snapshot %s is %s", id, status)
	}
}
