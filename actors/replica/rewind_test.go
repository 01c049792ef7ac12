package replica

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// createSnapshots creates the snapshots p1 to p<n>, each with different data, and replicates them.
func (f *fleet) createSnapshots(n int) {
	f.Helper()
	for i := range n {
		id := cairn.SnapshotID(fmt.Sprint("p", i+1))
		f.writeData("text of " + string(id))
		f.mustApply(f, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: id, Share: fleetShare, Name: string(id)}})
		f.advanceOneSyncInterval()
	}
	f.writeData("newest")
	f.advanceOneSyncInterval()
	f.expectReplica("r2", cairn.ReplicaInSync, "newest")
}

// loseSnapshots deletes the matching snapshots from the disk without Cairn's knowledge.
func (m *memoryDisk) loseSnapshots(id cairn.ReplicaID, gone func(cairn.SnapshotID) bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	object := m.objects[id]
	for _, snap := range slices.Collect(maps.Keys(object.snapshots)) {
		if gone(snap) {
			delete(object.snapshots, snap)
			delete(object.orders, snap)
		}
	}
}

func matchSnapshot(id cairn.SnapshotID) func(cairn.SnapshotID) bool {
	return func(other cairn.SnapshotID) bool { return other == id }
}

func matchAllSnapshots(cairn.SnapshotID) bool { return true }

// TestStaleSourceDoesNotResurrectSnapshot deletes a snapshot while the active replica's node has a
// stale view. That node must not treat the snapshot as lost on the standby and send it again.
func TestStaleSourceDoesNotResurrectSnapshot(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto)
	f.createSnapshots(2)
	active, standby := f.nodes["node-1"], f.nodes["node-2"]
	active.viewer.old = f.View()
	f.mustApply(f, &fsm.DeleteSnapshot{ID: "p1"})
	f.fullStreams = 0
	for range 5 {
		f.elapsed.Add(int64(defaultInterval))
		f.reconcileNode(standby)
	}
	if _, there := standby.disk.objects["r2"].snapshots["p1"]; there {
		t.Error("the deleted snapshot is there")
	}
	if f.fullStreams > 0 {
		t.Errorf("%d full streams", f.fullStreams)
	}
	f.expectReplica("r2", cairn.ReplicaInSync, "newest")
	active.viewer.old = nil
	f.writeData("heard")
	f.advanceOneSyncInterval()
	f.expectReplica("r2", cairn.ReplicaInSync, "heard")
}

// TestLostSnapshotIsFetchedAgain checks that a standby that has lost a snapshot leaves the in-sync
// state as soon as it notices. It must roll back to the preceding snapshot and fetch all later ones
// again.
func TestLostSnapshotIsFetchedAgain(t *testing.T) {
	for _, test := range []struct {
		lost              cairn.SnapshotID
		aside             bool // aside is the value for memoryDisk.keepsLiveData.
		full, incremental int  // Expected streams, including aborted ones and those of verifyCanRefetchSnapshots.
	}{
		{"p1", false, 4, 6},
		{"p2", false, 0, 8},
		{"p3", false, 0, 4},
		{"p2", true, 0, 8},
		{"p3", true, 0, 4},
	} {
		t.Run(fmt.Sprintf("%s keepsLiveData=%t", test.lost, test.aside), func(t *testing.T) {
			f := newFleet(t, 2, cairn.FailoverAuto)
			f.createSnapshots(3)
			m := f.nodes["node-2"]
			m.disk.keepsLiveData = test.aside
			m.disk.loseSnapshots("r2", matchSnapshot(test.lost))
			f.fullStreams, f.incrementalStreams = 0, 0
			for range 20 {
				f.reconcileNode(m)
				_, there := m.disk.objects["r2"].snapshots[test.lost]
				if row := f.View().Replica("r2"); row.State == cairn.ReplicaInSync && !there {
					t.Fatal("in sync without an acknowledged snapshot")
				}
			}
			f.advanceOneSyncInterval()
			object, err := m.pool.Stat(t.Context(), "r2")
			mustSucceed(t, err)
			order := readySnapshotIDs(object.Snapshots)
			last := order[len(order)-1]
			if row := f.View().Replica("r2"); row.State != cairn.ReplicaInSync || last != newestSyncPoint(order) || m.disk.objects["r2"].snapshots[last] != "newest" {
				t.Errorf("r2 is %s, and has %v", row.State, order)
			}
			for _, id := range []cairn.SnapshotID{"p1", "p2", "p3"} {
				if got := m.disk.objects["r2"].snapshots[id]; got != "text of "+string(id) {
					t.Errorf("%s holds %q", id, got)
				}
				if snap := f.View().Snapshot(id); snap.Status != cairn.StatusAvailable || !snap.Fault.Healthy() {
					t.Errorf("%s is %s, fault %q", id, snap.Status, snap.Fault.Message)
				}
			}
			if f.fullStreams != test.full || f.incrementalStreams != test.incremental {
				t.Errorf("%d full and %d incremental streams, want %d and %d", f.fullStreams, f.incrementalStreams, test.full, test.incremental)
			}
		})
	}
}

// TestResyncKeepsTheOnlyGoodCopy checks that a standby does not delete data for a refetch unless
// the active replica can send all of it.
func TestResyncKeepsTheOnlyGoodCopy(t *testing.T) {
	for _, test := range []struct {
		name   string
		damage func(f *fleet, active, standby *memoryDisk)
		repair func(active *memoryDisk) // repair undoes the damage. It is nil if the damage is permanent.
		want   cairn.FaultCode          // want is the fault that the standby must report until the damage is repaired.
	}{
		{"active replica is unreadable", func(f *fleet, active, standby *memoryDisk) {
			// The standby loses every snapshot except p2 and p3, including p1.
			standby.loseSnapshots("r2", func(id cairn.SnapshotID) bool { return id != "p2" && id != "p3" })
			active.unreadable = "p1"
		}, func(active *memoryDisk) { active.unreadable = "" }, ""},
		{"a later snapshot on the active replica is unreadable", func(f *fleet, active, standby *memoryDisk) {
			standby.loseSnapshots("r2", matchSnapshot("p1"))
			active.unreadable = "p3"
		}, func(active *memoryDisk) { active.unreadable = "" }, ""},
		{"active replica lost all common snapshots", func(f *fleet, active, standby *memoryDisk) {
			active.loseSnapshots("r1", matchAllSnapshots)
		}, nil, cairn.FaultInUse},
		{"active replica lost a snapshot that the rewind would delete", func(f *fleet, active, standby *memoryDisk) {
			standby.loseSnapshots("r2", matchSnapshot("p1"))
			active.loseSnapshots("r1", matchSnapshot("p2"))
		}, nil, cairn.FaultInUse},
	} {
		t.Run(test.name, func(t *testing.T) {
			f := newFleet(t, 2, cairn.FailoverAuto)
			f.createSnapshots(3)
			active, standby := f.nodes["node-1"].disk, f.nodes["node-2"].disk
			test.damage(f, active, standby)
			before := maps.Clone(standby.objects["r2"].snapshots)
			for range 3 {
				f.advanceOneSyncInterval()
				f.mustApply(t, &fsm.ResyncReplica{Replica: "r2"})
			}
			f.advanceOneSyncInterval()
			row := f.View().Replica("r2")
			if row.State == cairn.ReplicaInSync || row.Have.Fault.Code != test.want {
				t.Errorf("the standby is %s, fault %q %q, want %q", row.State, row.Have.Fault.Code, row.Have.Fault.Message, test.want)
			}
			for id, text := range before {
				if _, sync := ParseSyncPoint(id); !sync && standby.objects["r2"].snapshots[id] != text {
					t.Errorf("%s is gone", id)
				}
			}
			if standby.objects["r2"].data != "newest" {
				t.Errorf("the standby's data is %q", standby.objects["r2"].data)
			}
			if test.repair == nil {
				return
			}
			test.repair(active)
			f.advanceOneSyncInterval()
			f.expectReplica("r2", cairn.ReplicaInSync, "newest")
			if got := standby.objects["r2"].snapshots["p1"]; got != "text of p1" {
				t.Errorf("p1 holds %q", got)
			}
		})
	}
}

// TestInSyncStandbyKeepsFailoverSyncPoint checks that a standby retains its sync point while the
// cluster counts it as in sync, and never reports a sync point that it has deleted.
func TestInSyncStandbyKeepsFailoverSyncPoint(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto)
	f.createSnapshots(3)
	m := f.nodes["node-2"]
	m.disk.loseSnapshots("r2", matchSnapshot("p1"))
	point := newestSyncPoint(slices.Collect(maps.Keys(m.disk.objects["r2"].snapshots)))
	f.onPull = func(m *fleetNode) {
		has := m.disk.objects["r2"].snapshots
		if _, there := has[point]; !there && f.View().Replica("r2").State == cairn.ReplicaInSync {
			t.Error("an in-sync standby deleted its sync point")
		}
		if newest := m.actor.SyncStates(t.Context(), []cairn.ReplicaID{"r2"})[0].Newest; newest != "" {
			if _, there := has[newest]; !there {
				t.Errorf("the standby reports sync point %s, which it has deleted", newest)
			}
		}
	}
	f.advanceOneSyncInterval()
	f.advanceOneSyncInterval()
	f.expectReplica("r2", cairn.ReplicaInSync, "newest")
}

// streamRejectingPool rejects every stream, whichever snapshot the standby was rolled back to.
type streamRejectingPool struct {
	*memoryPool
	streams int
}

func (s *streamRejectingPool) Receive(context.Context, drivers.ReceiveSpec, io.Reader) error {
	s.streams++
	return fmt.Errorf("changed since: %w", cairn.ErrPrecondition)
}

// TestSecondRollbackToSameBaseReportsFault checks that a standby reports a fault if the stream
// after a rollback does not apply either. It must not keep requesting streams in that pass.
func TestSecondRollbackToSameBaseReportsFault(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto)
	f.createSnapshots(1)
	m := f.nodes["node-2"]
	pool := &streamRejectingPool{memoryPool: m.pool.(*memoryPool)}
	m.actor.cfg.Pools[cairn.MakePoolID(m.id, "data")] = pool
	f.writeData("later")
	f.elapsed.Add(int64(defaultInterval))
	f.reconcileNode(f.nodes["node-1"])
	f.reconcileNode(m)
	if fault := f.View().Replica("r2").Have.Fault; pool.streams != 2 || !strings.Contains(fault.Message, "was rolled back to sync-") {
		t.Errorf("%d streams in one pass, fault %q; want 2 streams and a fault that names the rollback", pool.streams, fault.Message)
	}
	m.actor.cfg.Pools[cairn.MakePoolID(m.id, "data")] = m.pool
	f.advanceOneSyncInterval()
	f.expectReplica("r2", cairn.ReplicaInSync, "later")
}

// TestFailedRollbackReportsOnlyExistingSyncPoints checks that a standby stops reporting the sync
// points that a rollback has deleted, even if the rollback then fails. An operator could otherwise
// force a failover to one of them.
func TestFailedRollbackReportsOnlyExistingSyncPoints(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto)
	f.writeData("common")
	f.advanceOneSyncInterval()
	f.nodes["node-2"].isPartitioned = true
	f.writeData("alone")
	f.advanceOneSyncInterval()
	f.nodes["node-2"].isPartitioned = false
	f.partitionAndMarkDown("node-1")
	f.failOver("r2", "kept-1")
	m := f.nodes["node-1"]
	f.writeData("new")
	m.isPartitioned = false
	f.restartNode(m)
	reverts := 0
	m.pool.(*memoryPool).do = func(ctx context.Context, name string, change func() error) error {
		if name == "revert" {
			reverts++
			return errMemory
		}
		return m.applyChangeUnlessCrashed(ctx, name, change)
	}
	f.mustApply(t, &fsm.SetNodeState{Node: "node-1", State: cairn.NodeUp})
	for range 10 {
		f.reconcileNode(m)
		if told := f.querySyncState("r1"); m.disk.objects["r1"].snapshots[told.Newest] == "" {
			t.Fatalf("the reported sync point %s does not exist", told.Newest)
		}
	}
	if reverts == 0 {
		t.Error("nothing was rolled back")
	}
}

// TestStandbyRecoversFromInterruptedRollback crashes a standby at each step of the rewind for a
// lost snapshot. The snapshot is then deleted, so the rewind is no longer needed. The standby must
// still be able to catch up.
func TestStandbyRecoversFromInterruptedRollback(t *testing.T) {
	// Lose each snapshot in turn. Losing the oldest, p1, leaves no common base, so the standby is
	// deleted and copied again.
	for _, lost := range []cairn.SnapshotID{"p1", "p2", "p3"} {
		for steps := 1; steps <= 12; steps++ {
			t.Run(fmt.Sprintf("%s, step %d", lost, steps), func(t *testing.T) {
				f := newFleet(t, 2, cairn.FailoverAuto)
				f.createSnapshots(3)
				f.mustApply(t, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "p4", Share: fleetShare, Name: "p4"}})
				f.advanceOneSyncInterval() // No write follows, so p4 is newer than the newest sync point.
				m := f.nodes["node-2"]
				m.disk.loseSnapshots("r2", matchSnapshot(lost))
				m.stepsUntilCrash = steps
				for range 10 {
					f.reconcileNode(m)
				}
				f.mustApply(t, &fsm.DeleteSnapshot{ID: lost})
				f.restartNode(m)
				for range 4 {
					f.advanceOneSyncInterval()
				}
				f.expectReplica("r2", cairn.ReplicaInSync, "newest")
			})
		}
	}
}
