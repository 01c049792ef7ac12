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
		"it was away for long": {"auto", 70 * time.Second, nil, 1, "1m10s of writes, but it is out_of_sync, and may lose only 1m0s"},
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

func TestStandbyThatMissesReimageCannotTakeOver(t *testing.T) {
	for name, isDownFirst := range map[string]bool{"it is down before": true, "it goes down meanwhile": false} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, 2)
			f.upgradeNodes()
			for _, node := range []cairn.NodeID{"n1", "n2"} {
				pool := newPool(node)
				pool.Protocols = []cairn.Protocol{cairn.ProtocolNBD}
				f.mustApply(&fsm.RegisterPools{Node: node, Pools: []cairn.Pool{pool}})
			}
			f.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: "disk", Format: cairn.FormatBlock, Replication: cairn.ReplicationDR, Failover: cairn.FailoverAuto}})
			create := createShareCommand("a", "disk", 1, 2)
			create.Share.Format, create.Share.Protocol = cairn.FormatBlock, cairn.ProtocolNBD
			f.mustApply(create)
			f.reportReplica("a", 1, func(*cairn.ReplicaHave) {})
			f.reportReplica("a", 2, func(h *cairn.ReplicaHave) { h.InSync = true })
			isBack := func() bool {
				f.markNodeDown(2)
				f.markNodeUp(2)
				return f.View().IsBackFromAbsence(f.View().Replica("a-2"))
			}
			if isDownFirst && !isBack() {
				t.Fatal("it could not take over before the reimage either")
			}
			f.mustApply(&fsm.StartReimage{
				Update: fsm.UpdateShare{ID: "a"}, Lease: fsm.Lease{Task: "task", Rule: "rule", Secret: cairn.HashSecret([]byte{1}, "secret"), Duration: int64(time.Minute)},
			})
			if isBack() {
				t.Error("a failover would undo the reimage")
			}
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
