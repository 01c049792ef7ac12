package replica

import (
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

func (f *fleet) loseSnapshot(id cairn.ReplicaID, snapshot cairn.SnapshotID) {
	row := f.View().Replica(id)
	mustSucceed(f, f.nodes[row.Node].pool.(drivers.Snapshotter).DeleteSnapshot(f.Context(), id, row.Epoch, snapshot))
}

func TestRebuildRetainsSnapshotThatActiveReplicaHasLost(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto)
	f.addNode("node-3", drivers.CapabilitiesOf(&memoryPool{}))
	f.mustApply(t, newFleetSnapshotCommand("p1"))
	f.reconcileAllUntilStable()
	f.partitionAndMarkDown(node2)
	f.loseSnapshot("r1", "p1")
	f.writeData("later")
	f.mustApply(t, &fsm.MoveShare{Share: fleetShare, Task: "t", From: "r2", To: fsm.Placement{ID: "r3", Pool: "node-3/data"}, Lost: true})
	f.advanceOneSyncInterval()
	f.expectReplica("r3", cairn.ReplicaInSync, "later")
	if move := f.View().Move(fleetShare); move.State != cairn.TaskSucceeded {
		t.Fatalf("the rebuild is %s", move.State)
	}

	f.bringNodeBackUp(node2)
	f.advanceOneSyncInterval()
	object, err := f.nodes[node2].pool.Stat(t.Context(), "r2")
	if err != nil || !slices.Contains(readySnapshotIDs(object.Snapshots), "p1") {
		t.Fatalf("the last copy of the snapshot is gone: %+v, %v", object, err)
	}
	f.mustApply(t, &fsm.DeleteSnapshot{ID: "p1"})
	f.advanceOneSyncInterval()
	if r := f.View().Replica("r2"); r != nil {
		t.Errorf("the old replica outlasts the snapshot: %+v", r)
	}
}

func TestMirrorIsAdmittedWithoutSnapshotThatPrimaryHasLost(t *testing.T) {
	for name, isZFS := range map[string]bool{"dir": false, "ZFS": true} {
		withCloneFleet(t, name, isZFS, func(f *cloneFleet) {
			f.createSnapshot("s")
			f.write("later")
			f.createSnapshot("t")
			f.mustApply(f, &fsm.RemoveReplica{Replica: "v2"})
			f.await("the removal", func() bool { return f.View().Replica("v2") == nil })
			f.loseSnapshot("v1", "s")
			f.mustApply(f, &fsm.AddReplica{Share: convertedVolume, Replica: fsm.Placement{ID: "v3", Pool: "node-2/data"}})
			f.awaitStandby("v3")
			if fault := f.View().Snapshot("s").Fault; fault.Code != cairn.FaultMissing || !f.hasData("v3", "later") {
				f.Errorf("the mirror lacks the data, or the snapshot's fault is %+v", fault)
			}
		})
	}
}
