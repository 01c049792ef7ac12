package replica

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

func TestStandbysReplicateIncrementally(t *testing.T) {
	f := newFleet(t, 3, cairn.FailoverManual)
	f.advanceOneSyncInterval()
	f.expectReplica("r2", cairn.ReplicaInSync, "")
	f.writeData("one")
	f.advanceOneSyncInterval()
	f.expectReplica("r2", cairn.ReplicaInSync, "one")
	f.expectReplica("r3", cairn.ReplicaInSync, "one")
	if f.fullStreams != 2 || f.incrementalStreams != 2 {
		t.Errorf("%d full and %d incremental streams", f.fullStreams, f.incrementalStreams)
	}
	log := f.index
	for range 5 {
		f.writeData(fmt.Sprint("more ", log))
		f.advanceOneSyncInterval()
	}
	if f.index != log {
		t.Errorf("routine replication wrote %d log entries, want 0", f.index-log)
	}
	streams := f.fullStreams + f.incrementalStreams
	f.advanceOneSyncInterval()
	if f.fullStreams+f.incrementalStreams != streams {
		t.Error("something was sent though nothing had changed")
	}
	for id, m := range f.nodes {
		for r, object := range m.disk.objects {
			if len(object.snapshots) > 2 {
				t.Errorf("%s keeps %d sync points of %s", id, len(object.snapshots), r)
			}
		}
	}
}

// An active replica creates one sync point per interval, even if its actor is woken in between and
// the runtime runs it a tenth early.
func TestActiveCreatesOneSyncPointPerInterval(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverManual)
	f.advanceOneSyncInterval()
	source := f.nodes["node-1"]
	newest := func() cairn.SnapshotID {
		return newestSyncPoint(slices.Collect(maps.Keys(source.disk.objects["r1"].snapshots)))
	}
	for _, sinceCut := range []time.Duration{0, defaultInterval * 4 / 10} {
		f.elapsed.Add(int64(sinceCut))
		woken, err := source.actor.Reconcile(f.Context(), "r1")
		if err != nil || woken.Again != defaultInterval-sinceCut {
			t.Errorf("%s after a sync point, the next pass is due in %s (%v)", sinceCut, woken.Again, err)
		}
		f.writeData(fmt.Sprint("written after ", sinceCut))
		f.elapsed.Add(int64(woken.Again * 9 / 10))
		last := newest()
		if _, err := source.actor.Reconcile(f.Context(), "r1"); err != nil || newest() == last {
			t.Errorf("the next pass created no sync point (%v)", err)
		}
	}
}

// A standby estimates the pause of a planned promotion from the last transfer's duration plus twice
// the time to create a sync point.
func TestStandbyEstimatesPromotionPause(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverManual)
	const cut, exchange = 3 * time.Second, 5 * time.Second
	f.nodes["node-1"].beforeStep = func() { f.elapsed.Add(int64(cut)) }
	f.onPull = func(*fleetNode) { f.elapsed.Add(int64(exchange)) }
	pause := func() time.Duration {
		return f.nodes["node-2"].actor.SyncStates(t.Context(), []cairn.ReplicaID{"r2"})[0].Pause
	}
	if got := pause(); got != promotionOverhead {
		t.Errorf("pause without writes = %s, want promotionOverhead", got)
	}
	f.writeData("changed")
	f.advanceOneSyncInterval()
	if got, want := pause(), promotionOverhead+2*cut+exchange; got != want {
		t.Errorf("pause = %s, want %s", got, want)
	}
	if taken := f.nodes["node-1"].actor.snapshotTimes; len(taken) > 0 {
		t.Errorf("snapshotTimes leaks entries for sync points: %v", taken)
	}
}

// Each stream starts where the previous one ended, although an up-to-date standby sends no request
// until it is notified of a new sync point.
func TestReplicationSendsNoDataTwice(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverManual)
	f.advanceOneSyncInterval()
	for i := range 5 {
		f.writeData(fmt.Sprint("write ", i))
		f.elapsed.Add(int64(defaultInterval))
		f.reconcileNode(f.nodes["node-1"])
		has := newestSyncPoint(slices.Collect(maps.Keys(f.nodes["node-2"].disk.objects["r2"].snapshots)))
		f.lastBase = ""
		f.reconcileNode(f.nodes["node-2"])
		if f.lastBase != has {
			t.Errorf("write %d: the standby has %s, and the stream begins at %s", i, has, f.lastBase)
		}
	}
}

// A standby is in sync once it has everything that existed at its request, however much is written
// meanwhile. Otherwise a share with continuous writes could never fail over.
func TestStandbyGetsInSyncUnderContinuousWrites(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto)
	f.writeData("first")
	f.advanceOneSyncInterval()
	f.partitionAndMarkDown("node-2")
	f.nodes["node-2"].isPartitioned = false
	f.mustApply(t, &fsm.SetNodeState{Node: "node-2", State: cairn.NodeUp})
	requests := 0
	f.onPull = func(*fleetNode) {
		if requests++; requests > 50 {
			t.Fatal("the standby never stops pulling")
		}
		f.writeData(fmt.Sprint("write ", requests))
		f.elapsed.Add(int64(defaultInterval))
		f.reconcileNode(f.nodes["node-1"])
	}
	f.reconcileNode(f.nodes["node-2"])
	if state := f.View().Replica("r2").State; state != cairn.ReplicaInSync {
		t.Errorf("after %d pull requests the standby is %s, want in sync", requests, state)
	}
}

// A standby must be able to continue from a sync point even if the newest common snapshot is a user
// snapshot, which can be deleted at any time.
func TestStandbyContinuesAfterBaseIsDeleted(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverManual)
	f.writeData("one")
	f.advanceOneSyncInterval()
	source, standby := f.nodes["node-1"], f.nodes["node-2"]
	f.mustApply(t, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "p1", Share: fleetShare, Name: "p1"}})
	requests := 0
	f.onPull = func(*fleetNode) {
		requests++
		standby.hasCrashed = requests == 2 // Crash after receiving p1 and before the next snapshot.
	}
	active := func(text string) {
		f.writeData(text)
		f.elapsed.Add(int64(defaultInterval))
		f.reconcileNode(source)
	}
	f.reconcileNode(source)
	active("two")
	f.reconcileNode(standby)
	if _, has := standby.disk.objects["r2"].snapshots["p1"]; !has || !standby.hasCrashed {
		t.Fatal("the standby did not crash at the intended request")
	}
	f.mustApply(t, &fsm.SetNodeState{Node: "node-2", State: cairn.NodeDown})
	f.mustApply(t, &fsm.DeleteSnapshot{ID: "p1"})
	for i := range 5 {
		active(fmt.Sprint("write ", i))
	}
	full := f.fullStreams
	f.onPull = nil
	f.bringNodeBackUp("node-2")
	f.advanceOneSyncInterval()
	f.expectReplica("r2", cairn.ReplicaInSync, "write 4")
	if f.fullStreams != full {
		t.Errorf("got %d new full streams, want 0", f.fullStreams-full)
	}
}

// A change to an empty standby also wakes the active replica's actor, which might otherwise sleep
// for a minute. Once the standby is in sync, its changes wake only its own actor.
func TestNewStandbyWakesActiveReplicaActor(t *testing.T) {
	f := newFleet(t, 1, cairn.FailoverManual)
	f.addNode("node-2", drivers.CapabilitiesOf(&memoryPool{}))
	f.mustApply(t, &fsm.AddReplica{Share: fleetShare, Replica: fsm.Placement{ID: "r2", Pool: cairn.MakePoolID("node-2", "data")}})
	changes := []fsm.Change{{Table: fsm.TableReplicas, Key: "r2"}}
	before := slices.Collect(KeysToWake(f.View(), node1, changes))
	if len(before) != 1 || before[0].ID != "r1" {
		t.Errorf("a new standby wakes %v, want r1", before)
	}
	f.advanceOneSyncInterval()
	f.advanceOneSyncInterval()
	f.expectReplica("r2", cairn.ReplicaInSync, "")
	if after := slices.Collect(KeysToWake(f.View(), node1, changes)); len(after) != 0 {
		t.Errorf("a standby in sync wakes %v", after)
	}
}

// User snapshots are replicated with identical content. A snapshot becomes available only when
// every in-sync replica has it.
func TestUserSnapshotsAreReplicated(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverManual)
	f.writeData("before")
	f.advanceOneSyncInterval()
	f.mustApply(t, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "p1", Share: fleetShare, Name: "p1"}})
	f.nodes["node-2"].isPartitioned = true
	f.reconcileAllUntilStable()
	if status := f.View().Snapshot("p1").Status; status != cairn.StatusCreating {
		t.Errorf("the snapshot is %s though a replica in sync does not have it", status)
	}
	f.writeData("after")
	f.nodes["node-2"].isPartitioned = false
	f.advanceOneSyncInterval()
	f.advanceOneSyncInterval()
	if snap := f.View().Snapshot("p1"); snap.Status != cairn.StatusAvailable || f.nodes["node-2"].disk.objects["r2"].snapshots["p1"] != "before" {
		t.Errorf("snapshot %+v; the standby has %q", snap, f.nodes["node-2"].disk.objects["r2"].snapshots["p1"])
	}
	f.expectReplica("r2", cairn.ReplicaInSync, "after")
	f.mustApply(t, &fsm.DeleteSnapshot{ID: "p1"})
	f.reconcileAllUntilStable()
	if _, there := f.nodes["node-2"].disk.objects["r2"].snapshots["p1"]; there || f.View().Snapshot("p1") != nil {
		t.Error("the snapshot is still there")
	}
}

// Replicas can be promoted repeatedly and in any order without another full stream.
func TestPromotionsInAnyOrderNeedNoFullCopy(t *testing.T) {
	f := newFleet(t, 3, cairn.FailoverManual)
	f.advanceOneSyncInterval()
	f.fullStreams = 0
	for round, id := range []cairn.ReplicaID{"r2", "r3", "r1", "r3", "r2", "r1", "r2"} {
		text := fmt.Sprint("round ", round)
		f.writeData(text)
		f.promoteReplica(id)
		f.expectReplica(id, cairn.ReplicaActive, text)
		f.writeData(text + " and on")
		f.advanceOneSyncInterval()
		for _, other := range []cairn.ReplicaID{"r1", "r2", "r3"} {
			if other != id {
				f.expectReplica(other, cairn.ReplicaInSync, text+" and on")
			}
		}
	}
	if f.fullStreams != 0 {
		t.Errorf("%d full streams", f.fullStreams)
	}
}

// TestFailoverKeepsDataOfUserSnapshot checks that the data of a user snapshot survives a failover,
// even if no sync interval has elapsed since the snapshot.
func TestFailoverKeepsDataOfUserSnapshot(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto)
	f.writeData("synced")
	f.advanceOneSyncInterval()
	f.writeData("in the snapshot")
	f.mustApply(t, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "p1", Share: fleetShare, Name: "p1"}})
	f.reconcileAllUntilStable()
	if status := f.View().Snapshot("p1").Status; status != cairn.StatusAvailable {
		t.Fatalf("the snapshot is %s", status)
	}
	f.writeData("lost")
	f.partitionAndMarkDown("node-1")
	f.failOver("r2", "kept-1")
	f.expectReplica("r2", cairn.ReplicaActive, "in the snapshot")
}

func TestFailoverPreservesUnsyncedWrites(t *testing.T) {
	f := newFleet(t, 3, cairn.FailoverAuto)
	f.writeData("synced")
	f.advanceOneSyncInterval()
	f.writeData("lost")
	f.fullStreams = 0
	f.partitionAndMarkDown("node-1")
	if m := f.writableNode(); m != nil {
		t.Errorf("%s serves the share while its node is down", m.id)
	}
	f.failOver("r2", "kept-1")
	f.expectReplica("r2", cairn.ReplicaActive, "synced")
	f.writeData("new")
	f.advanceOneSyncInterval()
	f.expectReplica("r3", cairn.ReplicaInSync, "new")
	f.bringNodeBackUp("node-1")
	f.advanceOneSyncInterval()
	f.expectReplica("r1", cairn.ReplicaInSync, "new")
	snap := f.View().Snapshot("kept-1")
	if snap == nil || !snap.Diverged || f.nodes["node-1"].disk.objects["r1"].snapshots["kept-1"] != "lost" {
		t.Errorf("the last write is not in a diverged snapshot: %+v", snap)
	}
	if f.fullStreams != 0 {
		t.Errorf("%d full streams", f.fullStreams)
	}
	// Two more promotions must not delete the diverged snapshot.
	f.promoteReplica("r1")
	f.promoteReplica("r2")
	f.expectReplica("r2", cairn.ReplicaActive, "new")
	if f.nodes["node-1"].disk.objects["r1"].snapshots["kept-1"] != "lost" {
		t.Error("the diverged snapshot was deleted")
	}
}

// A new active replica publishes its locations before its first sync point, which pauses writes.
// Otherwise, when many shares fail over together, the last would wait for the sync points of all
// the others.
func TestFailoverPublishesLocationsBeforeSyncPoint(t *testing.T) {
	checkExportPublishedBeforeSync(t, newFleet(t, 2, cairn.FailoverAuto))
	// The standby's read-only locations must not count as published.
	checkExportPublishedBeforeSync(t, newFleet(t, 2, cairn.FailoverAuto, withReadableStandbys))
}

func checkExportPublishedBeforeSync(t *testing.T, f *fleet) {
	f.writeData("synced")
	f.advanceOneSyncInterval()
	f.partitionAndMarkDown("node-1")
	f.commitFailover("r2", "kept-1")
	hasNewSyncPoint := func() bool {
		object, err := f.nodes["node-2"].pool.Stat(t.Context(), "r2")
		if err != nil {
			t.Fatal(err)
		}
		newest := newestSyncPoint(readySnapshotIDs(object.Snapshots))
		point, ok := ParseSyncPoint(newest)
		return ok && point.Epoch == f.View().Replica("r2").Epoch
	}
	isPublished := func() bool {
		return slices.ContainsFunc(f.View().Replica("r2").Have.Locations, func(l cairn.ExportLocation) bool { return !l.ReadOnly })
	}
	for passes := 0; !isPublished(); passes++ {
		if hasNewSyncPoint() || passes > 10 {
			t.Fatalf("no locations are published after %d passes; new sync point exists: %t", passes, hasNewSyncPoint())
		}
		f.reconcileNode(f.nodes["node-2"])
	}
	if f.writableNode() == nil || hasNewSyncPoint() {
		t.Errorf("when the locations were published: exported = %t, new sync point = %t; want true, false", f.writableNode() != nil, hasNewSyncPoint())
	}
	if f.reconcileAllUntilStable(); !hasNewSyncPoint() {
		t.Error("no sync point was created after the locations were published")
	}
}

// A standby reports its progress to the leader, and then fetches a newer sync point and prunes the
// reported one. It must take over from the newer one instead of waiting forever for the pruned one.
func TestFailoverUsesSyncPointNewerThanReported(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto)
	f.writeData("told")
	f.advanceOneSyncInterval()
	told := f.querySyncState("r2")
	f.writeData("fetched")
	f.advanceOneSyncInterval()
	if _, there := f.nodes["node-2"].disk.objects["r2"].snapshots[told.Newest]; there {
		t.Fatalf("%s is still there", told.Newest)
	}
	f.partitionAndMarkDown("node-1")
	f.proposeFailover("r2", "kept-1", told)
	f.reconcileAllUntilStable()
	f.expectReplica("r2", cairn.ReplicaActive, "fetched")
	f.writeData("new")
	f.bringNodeBackUp("node-1")
	f.advanceOneSyncInterval()
	f.expectReplica("r1", cairn.ReplicaInSync, "new")
	if f.nodes["node-1"].disk.objects["r1"].snapshots["kept-1"] != "fetched" {
		t.Error("the old active replica did not preserve its data after the reported sync point")
	}
}

// A standby that missed a promotion reports a sync point of the previous epoch. It then fetches one
// from the new active replica and prunes the reported one, and must still take over.
func TestFailoverUsesSyncPointOfNewerEpoch(t *testing.T) {
	f := newFleet(t, 3, cairn.FailoverAuto)
	f.writeData("told")
	f.advanceOneSyncInterval()
	f.nodes["node-3"].isPartitioned = true
	f.promoteReplica("r2")
	f.writeData("fetched")
	f.advanceOneSyncInterval()
	told := f.querySyncState("r3")
	f.nodes["node-3"].isPartitioned = false
	f.advanceOneSyncInterval()
	if _, there := f.nodes["node-3"].disk.objects["r3"].snapshots[told.Newest]; there {
		t.Fatalf("%s is still there", told.Newest)
	}
	f.partitionAndMarkDown("node-2")
	f.proposeFailover("r3", "kept-1", told)
	f.reconcileAllUntilStable()
	f.expectReplica("r3", cairn.ReplicaActive, "fetched")
	f.writeData("new")
	f.bringNodeBackUp("node-2")
	f.advanceOneSyncInterval()
	f.expectReplica("r1", cairn.ReplicaInSync, "new")
	f.expectReplica("r2", cairn.ReplicaInSync, "new")
	if f.nodes["node-2"].disk.objects["r2"].snapshots["kept-1"] != "fetched" {
		t.Error("the old active replica did not preserve its data after the reported sync point")
	}
}

// If nothing was written after the last sync point, a failover creates no diverged snapshot.
func TestLosslessFailoverMakesNoDivergedSnapshot(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto)
	f.writeData("synced")
	f.advanceOneSyncInterval()
	f.partitionAndMarkDown("node-1")
	f.failOver("r2", "kept-1")
	f.bringNodeBackUp("node-1")
	f.advanceOneSyncInterval()
	f.expectReplica("r1", cairn.ReplicaInSync, "synced")
	if f.View().Snapshot("kept-1") != nil {
		t.Error("unexpected diverged snapshot")
	}
}

// The newly promoted node dies before the old active replica has pulled from it. The old replica
// must take over with the data that it had when it became read-only. It must not use its progress
// from an earlier period as a standby.
func TestOldActiveTakesOverAgain(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto)
	f.advanceOneSyncInterval()
	f.promoteReplica("r2")
	f.writeData("r1 follows")
	f.advanceOneSyncInterval()
	f.promoteReplica("r1")
	for n := range 3 { // Prune the sync points that r1 had as a standby.
		f.writeData(fmt.Sprint("more ", n))
		f.advanceOneSyncInterval()
	}
	f.mustApply(t, &fsm.PromoteShare{Share: fleetShare, Replica: "r2", Task: "t-last"})
	for turn := 0; f.View().Share(fleetShare).Active != "r2"; turn++ {
		if turn == 20 {
			t.Fatalf("the promotion makes no progress: %+v", f.View().Task(fleetShare))
		}
		f.reconcileNode(f.nodes[cairn.NodeID(fmt.Sprint("node-", 1+turn%2))])
	}
	// Run r2's actor once more. It may export the share, after which the promotion cannot be rolled
	// back.
	f.reconcileNode(f.nodes["node-2"])
	f.partitionAndMarkDown("node-2")
	f.failOver("r1", "kept-1")
	f.expectReplica("r1", cairn.ReplicaActive, "more 2")
	if m := f.writableNode(); m == nil || m.id != node1 {
		t.Errorf("served by %v; want %s", m, node1)
	}
}

// After a failover, the pool of the old active replica rejects driver calls with the old epoch.
func TestOldEpochIsRejected(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto)
	f.writeData("synced")
	f.advanceOneSyncInterval()
	f.partitionAndMarkDown("node-1")
	f.failOver("r2", "kept-1")
	f.bringNodeBackUp("node-1")
	pool := &memoryPool{memoryDisk: f.nodes["node-1"].disk, do: func(_ context.Context, _ string, change func() error) error { return change() }}
	if err := pool.Unseal(t.Context(), "r1", 1); err == nil {
		t.Error("the old epoch can still unseal")
	}
}

// TestStandbyWithNewerSnapshotGetsNewSyncPoint covers a standby that has a snapshot newer than the
// active replica's newest sync point, and so cannot receive that sync point. The active replica
// must create another one even without writes.
func TestStandbyWithNewerSnapshotGetsNewSyncPoint(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverManual)
	f.writeData("one")
	f.advanceOneSyncInterval()
	f.mustApply(t, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "p1", Share: fleetShare, Name: "p1"}})
	f.advanceOneSyncInterval()
	f.partitionAndMarkDown("node-2")
	f.nodes["node-2"].disk.loseSnapshots("r2", func(id cairn.SnapshotID) bool { return id != "p1" })
	f.bringNodeBackUp("node-2")
	f.advanceOneSyncInterval()
	f.expectReplica("r2", cairn.ReplicaInSync, "one")
}
