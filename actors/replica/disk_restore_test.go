package replica

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// takeImage returns a copy of the disk, as a backup would.
func (m *memoryDisk) takeImage() map[cairn.ReplicaID]memoryObject {
	m.mu.Lock()
	defer m.mu.Unlock()
	objects := maps.Clone(m.objects)
	for id, object := range objects {
		object.snapshots, object.orders = maps.Clone(object.snapshots), maps.Clone(object.orders)
		objects[id] = object
	}
	return objects
}

// restoreImage replaces the disk's content with an image.
func (m *memoryDisk) restoreImage(objects map[cairn.ReplicaID]memoryObject) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.objects = objects
}

// divergedData maps the data of each diverged snapshot to the replica that has it.
func (f *fleet) divergedData() map[string]cairn.ReplicaID {
	kept := make(map[string]cairn.ReplicaID)
	v := f.View()
	for snap := range v.SnapshotsOf(fleetShare) {
		for i := range v.InstancesOf(snap.ID) {
			if snap.Diverged {
				kept[f.nodes[v.Replica(i.Replica).Node].disk.objects[i.Replica].snapshots[snap.ID]] = i.Replica
			}
		}
	}
	return kept
}

// TestOfflineStandbyKeepsNewerDataAfterDiskRestore restores the active replica's disk from an older
// image while the standby is unreachable, so the share continues from the image. When the standby
// returns, it must preserve its newer data and the user snapshots that the image lacks.
func TestOfflineStandbyKeepsNewerDataAfterDiskRestore(t *testing.T) {
	for _, test := range []struct {
		name string
		// further is the number of sync intervals with writes after the disk image is taken. More
		// than one leaves the replicas with no common sync point.
		further int
		written string // Data written after the restore, before the standby returns.
		cut     bool   // If cut is true, a user snapshot is created after the disk image is taken.
	}{
		{"nothing is written after the restore", 0, "", false},
		{"the share is written to after the restore", 0, "after", false},
		{"no common sync point remains", 4, "after", false},
		{"snapshot, and nothing is written after the restore", 0, "", true},
		{"snapshot, and the share is written to after the restore", 1, "after", true},
		{"snapshot, and no common sync point remains", 4, "after", true},
	} {
		t.Run(test.name, func(t *testing.T) {
			f := newFleet(t, 2, cairn.FailoverManual)
			active, standby := f.nodes["node-1"], f.nodes["node-2"]
			f.writeData("in the image")
			f.advanceOneSyncInterval()
			image := active.disk.takeImage()
			for range test.further {
				f.writeData("further")
				f.advanceOneSyncInterval()
			}
			if test.cut {
				f.writeData("snapshot")
				f.mustApply(t, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "p1", Share: fleetShare, Name: "p1"}})
				f.advanceOneSyncInterval()
			}
			f.writeData("newest")
			f.advanceOneSyncInterval()
			f.expectReplica("r2", cairn.ReplicaInSync, "newest")

			f.partitionAndMarkDown("node-2")
			active.disk.restoreImage(image)
			f.restartNode(active)
			f.advanceOneSyncInterval()
			if test.written != "" {
				for range 3 {
					f.writeData(test.written)
					f.advanceOneSyncInterval()
				}
			}
			f.bringNodeBackUp("node-2")
			for range 4 {
				f.advanceOneSyncInterval()
			}
			if kept := f.divergedData(); kept["newest"] != "r2" || test.cut && kept["snapshot"] != "r2" {
				t.Errorf("diverged snapshots hold %v; %+v", kept, standby.disk.objects["r2"].snapshots)
			}
			if snap := f.View().Snapshot("p1"); test.cut && !snap.Fault.Healthy() {
				t.Errorf("snapshot p1: %+v", snap)
			}
			told := 0
			for event := range f.View().Events(0) {
				if event.Kind == "share.restored" {
					told++
				}
			}
			if told != 1 {
				t.Errorf("got %d events about the active replica's data loss, want 1", told)
			}
			if row := f.View().Replica("r2"); row.State != cairn.ReplicaInSync && !strings.Contains(row.Have.Fault.Message, "delete that one, and Cairn copies the replica again") {
				t.Errorf("the standby is %s, fault %q", row.State, row.Have.Fault.Message)
			}
			for snap := range f.View().SnapshotsOf(fleetShare) {
				f.mustApply(t, &fsm.DeleteSnapshot{ID: snap.ID})
			}
			for range 4 {
				f.advanceOneSyncInterval()
			}
			f.expectReplica("r2", cairn.ReplicaInSync, f.replicaData("r1"))
			if f.replicaData("r1") != map[string]string{"": "in the image", "after": "after"}[test.written] {
				t.Errorf("the share holds %q", f.replicaData("r1"))
			}
		})
	}
}

// backUpOrRestoreDisk takes an image of a node's disk, or restores the last image and restarts the
// node's process.
func (h *chaosRun) backUpOrRestoreDisk(m *fleetNode) {
	image := h.images[m.id]
	active := h.View().Replica(h.View().Share(fleetShare).Active)
	// Do not restore the disk while its replica is taking over, because that would remove the sync
	// point that the replica reverts to.
	busy := active.Node == m.id && active.Want.Revert != ""
	if image == nil || busy || h.random.IntN(3) == 0 {
		h.tracef("%s is backed up", m.id)
		h.images[m.id] = m.disk.takeImage()
		return
	}
	h.tracef("%s is restored", m.id)
	delete(h.images, m.id)
	before, kept := h.valuesOnDisk(m), h.divergedData()
	m.disk.restoreImage(image)
	h.forgetWritesLostInDiskRestore(m, before, kept)
	h.elapsed.Add(int64(time.Millisecond)) // Give later sync points a distinct timestamp.
	if m.isPartitioned {
		h.restartNode(m)
		return
	}
	h.restartWithStaleView(m)
	h.reconcileNode(m)
}

// valuesOnDisk returns the set of values in the live data and snapshots on a node's disk.
func (h *chaosRun) valuesOnDisk(m *fleetNode) map[string]bool {
	texts := make(map[string]bool)
	for _, object := range m.disk.objects {
		texts[object.data] = true
		for _, text := range object.snapshots {
			texts[text] = true
		}
	}
	return texts
}

// forgetWritesLostInDiskRestore updates the run's expectations after a disk restore. Data that
// existed only on the replaced disk is no longer expected.
func (h *chaosRun) forgetWritesLostInDiskRestore(m *fleetNode, before map[string]bool, kept map[string]cairn.ReplicaID) {
	after, still := h.valuesOnDisk(m), h.divergedData()
	lost := func(text string) bool { return before[text] && !after[text] }
	h.divergedWrites = slices.DeleteFunc(h.divergedWrites, func(text string) bool { return lost(text) || kept[text] != "" && still[text] == "" })
	for _, object := range m.disk.objects {
		for id := range object.snapshots {
			h.restoredSnapshots[id] = true
		}
	}
	elsewhere := make(map[string]bool) // Values that are still the live data on another node.
	for _, other := range h.nodes {
		for _, object := range other.disk.objects {
			elsewhere[object.data] = elsewhere[object.data] || other != m
		}
	}
	maps.DeleteFunc(h.awaitedWrites, func(text string, _ bool) bool { return lost(text) && !elsewhere[text] })
	v := h.View()
	active := v.Replica(v.Share(fleetShare).Active)
	if active.Node != m.id || h.lastWrite != "" && h.replicaData(active.ID) == h.lastWrite {
		return
	}
	h.lastWrite = ""
	newest, text := newestSyncPoint(slices.Collect(maps.Keys(m.disk.objects[active.ID].snapshots))), ""
	h.minServedSeq = parseWriteSequenceNumber(m.disk.objects[active.ID].snapshots[newest])
	if data := m.disk.objects[active.ID].data; parseWriteSequenceNumber(data) > h.minServedSeq {
		h.tracef("%q is in no sync point of the image", data)
		h.awaitedWrites[data] = true
	}
	for r := range v.ReplicasOf(fleetShare) {
		snapshots := h.nodes[r.Node].disk.objects[r.ID].snapshots
		id := newestSyncPoint(slices.Collect(maps.Keys(snapshots)))
		if point, _ := ParseSyncPoint(id); point.Epoch == active.Epoch && id > newest {
			newest, text = id, snapshots[id]
		}
	}
	if text != "" {
		h.tracef("%q is on a standby", text)
		h.awaitedWrites[text] = true
	}
}

// parseWriteSequenceNumber returns the sequence number of a written value. Later writes have higher
// numbers.
func parseWriteSequenceNumber(text string) (n int) {
	_, _ = fmt.Sscanf(text, "text %d", &n)
	return n
}

// markLostWritesRecovered removes from h.awaitedWrites the lost writes that have reappeared. If a
// standby took over because of a disk restore, it also expects the last write to be saved in a
// diverged snapshot.
func (h *chaosRun) markLostWritesRecovered() {
	for event := range h.View().Events(h.lastEvent) {
		h.lastEvent = event.Seq
		if event.Kind != "share.restored" || !strings.Contains(event.Message(), "takes over") {
			continue
		}
		if h.minServedSeq = 0; h.lastWrite != "" {
			h.divergedWrites, h.lastWrite = append(h.divergedWrites, h.lastWrite), ""
		}
	}
	if len(h.awaitedWrites) == 0 {
		return
	}
	for text := range h.divergedData() {
		delete(h.awaitedWrites, text)
	}
	// A value also counts as recovered if clients can read it, or have overwritten it.
	if m := h.writableNode(); m != nil {
		object := m.disk.objects[h.View().Share(fleetShare).Active]
		delete(h.awaitedWrites, object.data)
		for _, text := range object.snapshots {
			delete(h.awaitedWrites, text)
		}
	}
}

// TestNewerStandbyTakesOverAfterDiskRestore restores the active replica's disk from an older image
// while the standby is reachable. The standby must take over with the newest data, even though the
// failover policy is manual.
func TestNewerStandbyTakesOverAfterDiskRestore(t *testing.T) {
	for _, test := range []struct {
		name    string
		image   func(*memoryDisk) map[cairn.ReplicaID]memoryObject
		restart bool // Restart the standby's node too.
		older   bool // The image has older data that must be preserved.
	}{
		{"an older image", (*memoryDisk).takeImage, false, true},
		{"an older image, and all nodes start", (*memoryDisk).takeImage, true, true},
		{"an image that predates the share", func(*memoryDisk) map[cairn.ReplicaID]memoryObject { return map[cairn.ReplicaID]memoryObject{} }, false, false},
	} {
		t.Run(test.name, func(t *testing.T) {
			f := newFleet(t, 2, cairn.FailoverManual)
			active := f.nodes["node-1"]
			f.writeData("in the image")
			f.advanceOneSyncInterval()
			image := test.image(active.disk)
			f.writeData("newest")
			f.mustApply(t, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "p1", Share: fleetShare, Name: "p1"}})
			f.advanceOneSyncInterval()

			active.disk.restoreImage(image)
			f.restartNode(active)
			if test.restart {
				f.restartNode(f.nodes["node-2"])
			}
			f.advanceOneSyncInterval()
			f.expectReplica("r2", cairn.ReplicaActive, "newest")
			if m := f.writableNode(); m == nil || m.id != "node-2" {
				t.Errorf("writable node = %v, want node-2", m)
			}
			if older := f.divergedData()["in the image"] == "r1"; older != test.older {
				t.Errorf("diverged snapshots hold %v", f.divergedData())
			}
			for point := range f.nodes["node-2"].disk.objects["r2"].snapshots {
				if _, taken := active.disk.objects["r1"].snapshots[divergedSnapshotID("r1", point)]; taken {
					t.Errorf("the diverged snapshot uses the ID that sync point %s would need after another disk restore", point)
				}
			}
			for snap := range f.View().SnapshotsOf(fleetShare) {
				if snap.Diverged {
					f.mustApply(t, &fsm.DeleteSnapshot{ID: snap.ID})
				}
			}
			f.writeData("and on")
			f.advanceOneSyncInterval()
			f.advanceOneSyncInterval()
			f.expectReplica("r1", cairn.ReplicaInSync, "and on")
			if snap := f.View().Snapshot("p1"); !snap.Fault.Healthy() || active.disk.objects["r1"].snapshots["p1"] != "newest" {
				t.Errorf("snapshot p1: %+v", snap)
			}
		})
	}
}

// TestRestoringBothDisksKeepsUnsyncedWrites restores the active replica's disk from an older image,
// and then the standby's disk from a time when it was active. The standby's image has writes that
// are in no sync point, and they must be preserved.
func TestRestoringBothDisksKeepsUnsyncedWrites(t *testing.T) {
	for _, test := range []struct {
		name string
		// The active replica's disk image lacks the newest sync point in the standby's image.
		further bool
		// Data in the standby's image that was written after its newest sync point.
		written string
		kept    []string
	}{
		{"the images have the same sync points", false, "written", []string{"written"}},
		{"the active replica's image is older", true, "written", []string{"written"}},
		{"nothing was written", false, "", nil},
		{"nothing was written, and the active replica's image is older", true, "", []string{"further"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			f := newFleet(t, 2, cairn.FailoverManual)
			f.writeData("in both images")
			f.advanceOneSyncInterval()
			image := f.nodes["node-2"].disk.takeImage()
			if test.further {
				f.writeData("further")
				f.advanceOneSyncInterval()
			}
			if test.written != "" {
				f.writeData(test.written)
			}
			written := f.nodes["node-1"].disk.takeImage()
			f.advanceOneSyncInterval()
			f.promoteReplica("r2")

			f.partitionAndMarkDown("node-1")
			f.nodes["node-2"].disk.restoreImage(image)
			f.restartNode(f.nodes["node-2"])
			f.advanceOneSyncInterval()
			f.writeData("after")
			f.advanceOneSyncInterval()
			f.nodes["node-1"].disk.restoreImage(written)
			f.bringNodeBackUp("node-1")
			f.advanceOneSyncInterval()
			f.advanceOneSyncInterval()
			if kept := slices.Sorted(maps.Keys(f.divergedData())); !slices.Equal(kept, test.kept) {
				t.Errorf("diverged snapshots hold %q, want %q", kept, test.kept)
			}
			f.expectReplica("r1", cairn.ReplicaInSync, "after")
		})
	}
}

// TestDiskRestoreAfterFailoverKeepsNewestData fails over to a fully synced standby, and then
// restores that node's disk from an earlier image. The first active replica then has the only copy
// of the newest data, although it had no unsynced writes.
func TestDiskRestoreAfterFailoverKeepsNewestData(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto)
	f.writeData("in the image")
	f.advanceOneSyncInterval()
	image := f.nodes["node-2"].disk.takeImage()
	f.writeData("newest")
	f.advanceOneSyncInterval()
	f.partitionAndMarkDown("node-1")
	f.failOver("r2", "kept-1")
	f.nodes["node-2"].disk.restoreImage(image)
	f.restartNode(f.nodes["node-2"])
	f.advanceOneSyncInterval()
	f.bringNodeBackUp("node-1")
	f.advanceOneSyncInterval()
	if kept := f.divergedData(); kept["newest"] != "r1" {
		t.Errorf("diverged snapshots hold %v", kept)
	}
	f.expectReplica("r1", cairn.ReplicaInSync, "in the image")
}

// TestInterruptedFailoverKeepsReceivedData covers a standby whose node fails before its
// takeover starts. It must preserve the newest data that it received, not its outdated live data.
func TestInterruptedFailoverKeepsReceivedData(t *testing.T) {
	f := newFleet(t, 3, cairn.FailoverAuto)
	for _, m := range f.nodes {
		m.disk.keepsLiveData = true
	}
	f.writeData("old")
	f.advanceOneSyncInterval()
	f.partitionAndMarkDown("node-3")
	f.writeData("newest")
	f.advanceOneSyncInterval()
	f.partitionAndMarkDown("node-1")
	f.commitFailover("r2", "kept-1")
	f.nodes["node-2"].isPartitioned = true
	f.mustApply(t, &fsm.SetNodeState{Node: "node-2", State: cairn.NodeDown})
	f.bringNodeBackUp("node-3")
	f.mustApply(t, &fsm.FailoverShares{Failovers: []fsm.Failover{{
		Share: fleetShare, Replica: "r3", Epoch: f.View().Replica("r3").Epoch, Snapshot: f.querySyncState("r3").Newest, Keep: "kept-2", Forced: true,
	}}})
	f.advanceOneSyncInterval()
	f.bringNodeBackUp("node-2")
	f.advanceOneSyncInterval()
	if kept := f.divergedData(); len(kept) != 1 || kept["newest"] != "r2" {
		t.Errorf("diverged snapshots hold %v", kept)
	}
	if m := f.writableNode(); m == nil || m.id != "node-3" || f.replicaData("r3") != "old" {
		t.Errorf("unexpected writable node %v", m)
	}
}

// TestForcedFailbackSavesUnsyncedWritesFirst forces a failover to a former active replica that has
// not yet preserved its unsynced writes. It must preserve them first, and then continue from the
// sync point named in the failover.
func TestForcedFailbackSavesUnsyncedWritesFirst(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto)
	f.writeData("in the sync point")
	f.advanceOneSyncInterval()
	f.writeData("written after it")
	f.partitionAndMarkDown("node-1")
	f.failOver("r2", "kept-1")
	f.partitionAndMarkDown("node-2")
	r1 := f.nodes["node-1"]
	r1.isPartitioned = false
	f.restartNode(r1)
	f.mustApply(t, &fsm.SetNodeState{Node: r1.id, State: cairn.NodeUp})
	f.mustApply(t, &fsm.FailoverShares{Failovers: []fsm.Failover{{
		Share: fleetShare, Replica: "r1", Epoch: f.View().Replica("r1").Epoch, Snapshot: f.querySyncState("r1").Newest, Keep: "kept-2", Forced: true,
	}}})
	f.reconcileAllUntilStable()
	if m := f.writableNode(); m != r1 || f.replicaData("r1") != "in the sync point" || f.divergedData()["written after it"] != "r1" {
		t.Errorf("%v serves %q; diverged snapshots hold %v", m, f.replicaData("r1"), f.divergedData())
	}
}

// TestStartupWaitsForUnresponsiveStandby checks that a restarted active replica waits for a
// standby's response, for as long as the cluster may need to detect a failed node.
func TestStartupWaitsForUnresponsiveStandby(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverManual)
	f.writeData("one")
	f.advanceOneSyncInterval()
	f.nodes["node-2"].hasCrashed = true
	f.restartNode(f.nodes["node-1"])
	f.reconcileNode(f.nodes["node-1"])
	if f.writableNode() != nil {
		t.Error("the share was exported before the standby responded")
	}
	f.elapsed.Add(int64(startupGracePeriod))
	f.reconcileNode(f.nodes["node-1"])
	if f.writableNode() == nil {
		t.Error("the share is not served")
	}
}
