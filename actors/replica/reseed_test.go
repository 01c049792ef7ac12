package replica

import (
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// A reseeded replica also receives the sync point of a replica that is down, so that the two have a
// common base after a failover.
func TestReseedKeepsCommonBaseWithOfflineReplica(t *testing.T) {
	f := newFleet(t, 3, cairn.FailoverAuto)
	f.writeData("one")
	f.advanceOneSyncInterval()
	f.advanceOneSyncInterval()
	f.partitionAndMarkDown("node-3")
	for _, text := range []string{"two", "three", "four"} {
		f.writeData(text)
		f.advanceOneSyncInterval()
	}
	delete(f.nodes["node-2"].disk.objects, "r2")
	f.advanceOneSyncInterval()
	f.advanceOneSyncInterval()
	f.expectReplica("r2", cairn.ReplicaInSync, "four")
	full := f.fullStreams
	f.partitionAndMarkDown("node-1")
	f.failOver("r2", "kept")
	f.bringNodeBackUp("node-3")
	f.advanceOneSyncInterval()
	f.advanceOneSyncInterval()
	f.expectReplica("r3", cairn.ReplicaInSync, "four")
	if f.fullStreams != full {
		t.Errorf("%d full streams to a replica that had a base in common with the one before", f.fullStreams-full)
	}
}

// A pool also reports a complete snapshot as incomplete while it cannot access it. So a standby
// deletes none until the operator has given its data up.
func TestStandbyRetainsPartialSnapshotUntilItsReseed(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto)
	f.writeData("synced")
	f.advanceOneSyncInterval()
	f.writeData("lost")
	f.partitionAndMarkDown("node-1")
	f.failOver("r2", "kept")
	f.writeData("new")
	f.mustApply(t, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "p1", Share: fleetShare, Name: "p1"}})
	f.advanceOneSyncInterval()
	f.nodes["node-2"].disk.loseSnapshots("r2", func(id cairn.SnapshotID) bool { return id != "p1" })
	disk := f.nodes["node-1"].disk
	object := disk.objects["r1"]
	object.incomplete = "p1"
	disk.objects["r1"] = object

	f.bringNodeBackUp("node-1")
	for range 4 {
		f.advanceOneSyncInterval()
	}
	if fault := f.View().Replica("r1").Have.Fault.Message; !strings.Contains(fault, "has diverged snapshot kept") {
		t.Fatalf("the standby has the fault %q, and does not await the operator", fault)
	}
	if disk.objects["r1"].incomplete != "p1" {
		t.Error("the standby has deleted the incomplete snapshot while it awaits the operator")
	}

	f.mustApply(t, &fsm.DeleteSnapshot{ID: "kept"})
	for range 4 {
		f.advanceOneSyncInterval()
	}
	f.expectReplica("r1", cairn.ReplicaInSync, "new")
	if object = disk.objects["r1"]; object.incomplete != "" || object.snapshots["p1"] != "new" {
		t.Errorf("the standby has the incomplete snapshot %q and the snapshots %v", object.incomplete, object.snapshots)
	}
}

// TestFirstOfferIsNeverBeingPruned covers a standby that has pulled before any sync point existed.
// Its next pull can overlap with pruning, and must not get a sync point that is about to vanish.
func TestFirstOfferIsNeverBeingPruned(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto)
	actor, active := f.nodes[node1].actor, f.View().Replica("r1")
	actor.recordStandbyBase(active, "r2", standbyBase{})
	source := []cairn.SnapshotID{SyncPoint{Epoch: 1, Seq: 1, At: f.now()}.ID(), SyncPoint{Epoch: 1, Seq: 2, At: f.now()}.ID()}
	retained := actor.syncPointsToRetain(f.View(), active, source)
	if offer, _ := chooseSnapshotToOffer(source, PullRequest{}, nil); !slices.Contains(retained, offer.Snapshot) {
		t.Errorf("%s is offered, but only %v are retained", offer.Snapshot, retained)
	}
}
