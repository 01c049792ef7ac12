package replica

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

func withReadableStandbys(t *cairn.ShareType) { t.Replication = cairn.ReplicationReadable }

// readStandby returns the data that clients read from a standby: that of the newest exported sync
// point that the guard accepts. ok is false if there is none.
func (f *fleet) readStandby(id cairn.ReplicaID) (data string, ok bool) {
	f.Helper()
	row := f.View().Replica(id)
	m := f.nodes[row.Node]
	newest := cairn.SnapshotID("")
	for at, spec := range m.exporter.specs {
		guard := &Guard{Node: m.id, Viewer: f.testState, LeaseValid: func() bool { return !m.isPartitioned }}
		if m.hasCrashed || at.Replica != id || !spec.Standby || guard.Check(id, spec.Epoch) != nil {
			continue
		}
		writes := func(r cairn.AccessRule) bool { return r.Level != cairn.AccessRO }
		if !spec.ReadOnly || slices.ContainsFunc(spec.Rules, writes) || row.Role != cairn.RoleStandby || row.Want.Presence != cairn.Present && row.Settled() {
			f.Errorf("%s, which is %s, is served as %+v", id, row.Role, spec)
		}
		if _, there := m.disk.objects[id].snapshots[at.Snapshot]; !there {
			f.Errorf("%s serves %s, which is not there", id, at.Snapshot)
		}
		newest = max(newest, at.Snapshot)
	}
	return m.disk.objects[id].snapshots[newest], newest != ""
}

func (f *fleet) expectStandbyServes(id cairn.ReplicaID, want string) {
	f.Helper()
	if got, ok := f.readStandby(id); !ok || got != want {
		f.Errorf("%s serves %q (exported %t), want %q", id, got, ok, want)
	}
	at := f.View().Replica(id).Have.Locations
	if len(at) != 1 || !at[0].ReadOnly {
		f.Errorf("locations of %s = %+v, want one read-only location", id, at)
	}
}

func (f *fleet) expectStandbyNotExported(id cairn.ReplicaID) {
	f.Helper()
	if got, ok := f.readStandby(id); ok {
		f.Errorf("%s serves %q, want no export", id, got)
	}
	for _, at := range f.View().Replica(id).Have.Locations {
		if at.ReadOnly {
			f.Errorf("%s still has the read-only location %+v", id, at)
		}
	}
}

// exportedSyncPoints returns the sync points that a node exports, oldest first.
func (m *fleetNode) exportedSyncPoints() (ids []cairn.SnapshotID) {
	for at, spec := range m.exporter.specs {
		if spec.Standby {
			ids = append(ids, at.Snapshot)
		}
	}
	slices.Sort(ids)
	return ids
}

// Clients of a readable standby see the newest data that it has received, across promotions and
// failovers.
func TestReadableStandbyServesNewestSyncPoint(t *testing.T) {
	f := newFleet(t, 3, cairn.FailoverAuto, withReadableStandbys)
	f.mustApply(t, &fsm.AllowAccess{Rule: cairn.AccessRule{ID: "rule-1", Share: fleetShare, Kind: cairn.AccessIP, Who: "10.0.0.1", Level: cairn.AccessRW}})
	f.writeData("one")
	f.advanceOneSyncInterval()
	f.expectStandbyServes("r2", "one")
	f.expectStandbyServes("r3", "one")
	f.expectStandbyNotExported("r1")
	f.writeData("two")
	// Reconcile without advancing the clock, so that the write is not replicated yet.
	f.reconcileAllUntilStable()
	f.expectStandbyServes("r2", "one")
	log := f.index
	f.advanceOneSyncInterval()
	f.expectStandbyServes("r2", "two")
	if f.index != log {
		t.Errorf("routine replication wrote %d log entries, want 0", f.index-log)
	}
	for _, id := range []cairn.NodeID{"node-2", "node-3"} {
		if points := f.nodes[id].exportedSyncPoints(); len(points) != 1 {
			t.Errorf("%s exports %v although no client is reading", id, points)
		}
	}
	f.promoteReplica("r2")
	f.expectStandbyNotExported("r2")
	f.writeData("three")
	f.advanceOneSyncInterval()
	f.expectStandbyServes("r1", "three")
	f.expectStandbyServes("r3", "three")

	f.restartNode(f.nodes["node-3"]) // The restart drops all exports.
	f.reconcileAllUntilStable()
	f.expectStandbyServes("r3", "three")

	f.writeData("lost")
	f.partitionAndMarkDown("node-2")
	f.expectStandbyServes("r3", "three")
	f.failOver("r1", "kept-1")
	f.writeData("four")
	f.advanceOneSyncInterval()
	f.expectStandbyServes("r3", "four")
	f.bringNodeBackUp("node-2")
	f.advanceOneSyncInterval()
	f.expectStandbyServes("r2", "four")
	f.mustApply(t, &fsm.RemoveReplica{Replica: "r3"})
	f.reconcileAllUntilStable()
	if points := f.nodes["node-3"].exportedSyncPoints(); len(points) != 0 || f.View().Replica("r3") != nil {
		t.Errorf("a replica that was removed serves %v", points)
	}
}

// After a failover, the former active replica rolls back and discards its unreplicated sync points.
// It must not export any of them at any point of that rollback.
func TestAbandonedSyncPointIsNeverExported(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto, withReadableStandbys)
	f.writeData("synced")
	f.advanceOneSyncInterval()
	f.nodes["node-2"].isPartitioned = true
	f.writeData("lost")
	f.advanceOneSyncInterval() // r1 creates a sync point that r2 never receives.
	f.nodes["node-2"].isPartitioned = false
	f.partitionAndMarkDown("node-1")
	f.failOver("r2", "kept-1")
	f.nodes["node-1"].isPartitioned = false
	f.restartNode(f.nodes["node-1"])
	f.mustApply(t, &fsm.SetNodeState{Node: "node-1", State: cairn.NodeUp})
	f.onPull = func(*fleetNode) {
		if got, ok := f.readStandby("r1"); ok && got != "synced" {
			t.Errorf("shows %q", got)
		}
	}
	for turn := range 20 {
		f.reconcileNode(f.nodes[cairn.NodeID(fmt.Sprint("node-", 1+turn%2))])
		f.onPull(nil)
	}
	f.expectStandbyServes("r1", "synced")
}

// A standby whose export fails still replicates, stays in sync, has no fault and keeps its previous
// export. Reconcile returns the export error and is retried. The command "cairn why" displays that
// error.
func TestStandbyStaysInSyncWhenExportFails(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverManual, withReadableStandbys)
	f.writeData("before")
	f.advanceOneSyncInterval()
	m := f.nodes["node-2"]
	broken := true
	m.exporter.do = func(ctx context.Context, name string, change func() error) error {
		if broken && name == "export" {
			return syscall.EMFILE
		}
		return m.applyChangeUnlessCrashed(ctx, name, change)
	}
	for _, text := range []string{"one", "two"} {
		f.writeData(text)
		f.advanceOneSyncInterval()
		f.expectReplica("r2", cairn.ReplicaInSync, text)
		f.expectStandbyServes("r2", "before")
	}
	_, err := m.actor.Reconcile(t.Context(), "r2")
	if !errors.Is(err, syscall.EMFILE) || !strings.Contains(err.Error(), "clients cannot read this standby now") {
		t.Errorf("Reconcile() = %v, want the export error", err)
	}
	broken = false
	f.reconcileAllUntilStable()
	f.expectStandbyServes("r2", "two")
	if _, err := m.actor.Reconcile(t.Context(), "r2"); err != nil {
		t.Errorf("Reconcile() after recovery = %v, want nil", err)
	}
}

// Standbys of a share type with replication "dr" are not exported.
func TestDRStandbyIsNotExported(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverManual)
	f.writeData("one")
	f.advanceOneSyncInterval()
	f.expectReplica("r2", cairn.ReplicaInSync, "one")
	f.expectStandbyNotExported("r2")
}

// A sync point that clients are reading stays exported, within limits, and does not delay
// replication.
func TestSyncPointStaysExportedWhileRead(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverManual, withReadableStandbys)
	f.writeData("begin")
	f.advanceOneSyncInterval()
	m := f.nodes["node-2"]
	first := m.exportedSyncPoints()[0]
	m.exporter.reading[drivers.ExportID{Replica: "r2", Snapshot: first}] = true
	for n := range 2 * maxStandbyCopyExports {
		f.writeData(fmt.Sprint("text ", n))
		f.advanceOneSyncInterval()
		f.expectReplica("r2", cairn.ReplicaInSync, fmt.Sprint("text ", n))
		f.expectStandbyServes("r2", fmt.Sprint("text ", n))
		if points := m.exportedSyncPoints(); len(points) != 2 || points[0] != first || m.disk.objects["r2"].snapshots[first] != "begin" {
			t.Fatalf("round %d: exports %v, and the sync point being read contains %q", n, points, m.disk.objects["r2"].snapshots[first])
		}
	}
	delete(m.exporter.reading, drivers.ExportID{Replica: "r2", Snapshot: first})
	f.reconcileAllUntilStable()
	if _, there := m.disk.objects["r2"].snapshots[first]; there || len(m.exportedSyncPoints()) != 1 {
		t.Errorf("exports after the last read = %v, want only the newest sync point", m.exportedSyncPoints())
	}
	for n := range maxStandbyExports + 5 { // No reader ever finishes.
		m.exporter.reading[drivers.ExportID{Replica: "r2", Snapshot: m.exportedSyncPoints()[len(m.exportedSyncPoints())-1]}] = true
		f.writeData(fmt.Sprint("more ", n))
		f.advanceOneSyncInterval()
		f.expectStandbyServes("r2", fmt.Sprint("more ", n))
		if served := len(m.exportedSyncPoints()); served != min(n+2, maxStandbyExports) || len(m.disk.objects["r2"].snapshots) > maxStandbyExports+1 {
			t.Errorf("round %d: serves %v, has %d", n, m.exportedSyncPoints(), len(m.disk.objects["r2"].snapshots))
		}
	}
}

// randomlyMarkSyncPointsInUse randomly marks each exported sync point as being read or not.
func (h *chaosRun) randomlyMarkSyncPointsInUse() {
	for _, id := range slices.Sorted(maps.Keys(h.nodes)) {
		m := h.nodes[id]
		for _, snap := range m.exportedSyncPoints() {
			for r := range h.View().ReplicasOn(m.id) {
				m.exporter.reading[drivers.ExportID{Replica: r.ID, Snapshot: snap}] = h.random.IntN(2) == 0
			}
		}
	}
}

// checkStandbyExports checks that each exported sync point exists and has the data with which the
// current active replica created it.
func (h *chaosRun) checkStandbyExports() {
	v := h.View()
	active := v.Replica(v.Share(fleetShare).Active)
	for snap, data := range h.nodes[active.Node].disk.objects[active.ID].snapshots {
		if point, ok := ParseSyncPoint(snap); ok && point.Epoch == active.Epoch {
			h.syncPointData[snap] = data
		}
	}
	for r := range v.ReplicasOf(fleetShare) {
		m := h.nodes[r.Node]
		h.readStandby(r.ID)
		if points := m.exportedSyncPoints(); len(points) > maxStandbyExports+1 {
			h.Errorf("%s serves %v", r.ID, points)
		}
		for at, spec := range m.exporter.specs {
			data, cut := h.syncPointData[at.Snapshot]
			if point, _ := ParseSyncPoint(at.Snapshot); spec.Standby && point.Epoch != spec.Epoch {
				h.Errorf("%s exports %s in epoch %d", r.ID, at.Snapshot, spec.Epoch)
			}
			if !m.hasCrashed && spec.Standby && spec.Epoch == active.Epoch && (!cut || m.disk.objects[r.ID].snapshots[at.Snapshot] != data) {
				h.Errorf("%s exports %q as %s; the active replica created it with %q (known: %t)", r.ID, m.disk.objects[r.ID].snapshots[at.Snapshot], at.Snapshot, data, cut)
			}
		}
	}
}

// checkStandbysServeLatestData checks that every readable standby exports the active replica's data
// and has published its location.
func (h *chaosRun) checkStandbysServeLatestData() {
	v := h.View()
	active := v.Share(fleetShare).Active
	for r := range v.ReplicasOf(fleetShare) {
		if r.ID == active || v.Type("copies").Replication != cairn.ReplicationReadable {
			h.expectStandbyNotExported(r.ID)
		} else {
			h.expectStandbyServes(r.ID, h.replicaData(active))
		}
	}
}

// A rule that is revoked during a transfer stops applying during the transfer, and is not
// reinstated afterwards.
func TestAccessRevocationAppliesDuringTransfer(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverManual, withReadableStandbys)
	f.mustApply(t, &fsm.AllowAccess{Rule: cairn.AccessRule{ID: "rule-1", Share: fleetShare, Kind: cairn.AccessIP, Who: "10.0.0.1", Level: cairn.AccessRW}})
	f.advanceOneSyncInterval()
	m := f.nodes["node-2"]
	snap := m.exportedSyncPoints()[0]
	if rules := m.exporter.specs[drivers.ExportID{Replica: "r2", Snapshot: snap}].Rules; len(rules) != 1 {
		t.Fatalf("rules before: %+v", rules)
	}
	denied, again := make(chan bool, 100), false
	m.exporter.do = func(ctx context.Context, name string, change func() error) error {
		err := m.applyChangeUnlessCrashed(ctx, name, change)
		for _, spec := range m.exporter.specs {
			again = again || name == "export" && len(spec.Rules) > 0
		}
		denied <- name == "export"
		return err
	}
	transfers := 0
	f.onPull = func(from *fleetNode) {
		if transfers++; transfers > 1 {
			return
		}
		f.mustApply(t, &fsm.DenyAccess{Rule: "rule-1"})
		from.actor.Interrupt(f.View(), "r2")
		select {
		case <-denied:
		case <-time.After(time.Minute):
			t.Error("the revoked rule is still enforced during the transfer")
		}
	}
	f.writeData("more")
	f.elapsed.Add(int64(defaultInterval))
	f.reconcileNode(f.nodes["node-1"])
	f.reconcileNode(m)
	f.reconcileAllUntilStable()
	if f.expectStandbyServes("r2", "more"); transfers == 0 || again || f.View().Rule("rule-1") != nil {
		t.Errorf("%d transfers; the rule was enforced again: %t; its row: %+v", transfers, again, f.View().Rule("rule-1"))
	}
}

// newStandbyPlanInput returns a standby with one sync point of the previous epoch and two of its
// own, the newest of which is exported.
func newStandbyPlanInput() planInput {
	s := newPlanInput()
	s.Replica.Role, s.Replica.State, s.Readable, s.CanExportStandby = cairn.RoleStandby, cairn.ReplicaInSync, true, true
	s.Replica.Have.Locations = []cairn.ExportLocation{{URL: "https://n1/replicas/r/", ReadOnly: true}}
	for i, epoch := range []uint64{1, 2, 2} {
		id := SyncPoint{Epoch: epoch, Seq: uint64(7 + i), At: time.UnixMilli(1)}.ID()
		s.Object.Snapshots = append(s.Object.Snapshots, drivers.SnapshotObject{ID: id, Ready: true, Root: "/pool/r/" + string(id), Order: uint64(1 + i)})
	}
	s.setWantedExports()
	return s
}

func TestReadableStandbyPlansSyncPointExports(t *testing.T) {
	const old, before, newest = "sync-00000001-00000007-000000000001", "sync-00000002-00000008-000000000001", "sync-00000002-00000009-000000000001"
	serve := func(s *planInput, ids ...cairn.SnapshotID) {
		s.Exports = nil
		for _, id := range ids {
			s.Exports = append(s.Exports, s.standbyExportSpec(*s.observation.findSnapshot(id)))
		}
	}
	for _, tc := range []struct {
		name  string
		spoil func(*planInput)
		want  string
	}{
		{"converged", func(*planInput) {}, "pull"},
		{"nothing served yet", func(s *planInput) { s.Exports = nil }, "export snapshot " + newest + ", pull"},
		{"locations not yet published", func(s *planInput) { s.Replica.Have.Locations = nil }, "export snapshot " + newest + ", pull"},
		{"locations are from the previous role", func(s *planInput) { s.Replica.Have.Locations[0].ReadOnly = false }, "export snapshot " + newest + ", pull"},
		{"newer sync point is exported before the previous one is unexported", func(s *planInput) { serve(s, before) }, "export snapshot " + newest + ", pull"},
		{"previous sync point is then unexported", func(s *planInput) { serve(s, before, newest) }, "unexport snapshot " + before + ", pull"},
		{"previous sync point stays while it is read", func(s *planInput) { serve(s, before, newest); s.SnapshotsInUse = snapshotSet(before) }, "pull"},
		{"sync point is unexported after the maximum age", func(s *planInput) {
			s.Object.Snapshots = append(s.Object.Snapshots, drivers.SnapshotObject{ID: SyncPoint{Epoch: 2, Seq: 9 + maxStandbyExportAge, At: time.UnixMilli(1)}.ID(), Ready: true, Root: "x", Order: 9})
			s.setWantedExports()
			s.Exports = append(s.Exports, s.standbyExportSpec(*s.observation.findSnapshot(before)))
			s.SnapshotsInUse = snapshotSet(before)
		}, "unexport snapshot " + before + ", pull"},
		{"oldest is unexported at the limit for full copies", func(s *planInput) { addSyncPointsBeingRead(s) }, "unexport snapshot " + before + ", pull"},
		{"the limit is higher for atomic snapshots", func(s *planInput) { s.Info.AtomicSnapshots = true; addSyncPointsBeingRead(s) }, "pull"},
		{"newer sync point is partly received", func(s *planInput) { s.Object.Snapshots[2].Ready = false; s.setWantedExports() }, "delete snapshot " + newest + ", pull"},
		{"no sync point of this epoch yet", func(s *planInput) { s.Replica.Epoch = 3 }, "unexport snapshot " + newest + ", pull"},
		{"no sync point of this epoch yet, old one is being read", func(s *planInput) { s.Replica.Epoch, s.SnapshotsInUse = 3, snapshotSet(newest) }, "unexport snapshot " + newest + ", pull"},
		{"sync point of an older epoch is never exported", func(s *planInput) { s.Object.Snapshots = s.Object.Snapshots[:1]; s.Exports = nil }, "pull"},
		{"a rule is revoked", func(s *planInput) { s.Rules = nil }, "export snapshot " + newest + ", pull"},
		{"revocation also applies to a sync point being read", func(s *planInput) { serve(s, before, newest); s.SnapshotsInUse, s.Rules = snapshotSet(before), nil },
			"export snapshot " + newest + ", export snapshot " + before + ", pull"},
		{"dr", func(s *planInput) { s.Readable = false }, "unexport snapshot " + newest + ", pull"},
		{"exporter cannot serve standbys", func(s *planInput) { s.CanExportStandby, s.Exports = false, nil }, "pull"},
		{"becomes active: the share is exported before the sync point is unexported", func(s *planInput) { s.Replica.Role, s.SnapshotsInUse = cairn.RoleActive, snapshotSet(newest) },
			"export, unexport snapshot " + newest},
		{"becomes active, sealed", func(s *planInput) { s.Replica.Role, s.Object.Sealed = cairn.RoleActive, true }, "unexport snapshot " + newest + ", unseal"},
		{"writes must be preserved first", func(s *planInput) { s.Replica.Want.Keep.Snapshot = "kept" }, "unexport snapshot " + newest},
		{"standby is being removed", func(s *planInput) { s.Replica.Want.Presence = cairn.Absent }, "unexport snapshot " + newest},
		{"standby lost its data", func(s *planInput) { s.Object = nil }, "unexport snapshot " + newest + ", pull"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := newStandbyPlanInput()
			tc.spoil(&s)
			steps, err := planSteps(s.Want, s.observation)
			if got := formatPlan(steps, err); got != tc.want {
				t.Errorf("plan: %q, want %q", got, tc.want)
			}
			for _, step := range steps {
				if e := step.Export; step.Op == OpExport && s.Replica.Role == cairn.RoleStandby && (!e.ReadOnly || !e.Standby || e.Root == s.Object.Root || e.Staging != "") {
					t.Errorf("export %+v: want it read-only, from a snapshot", e)
				}
			}
		})
	}
}

// addSyncPointsBeingRead adds sync points until there are more than maxStandbyCopyExports. It marks
// every sync point of the current epoch as exported and being read.
func addSyncPointsBeingRead(s *planInput) {
	for n := range uint64(maxStandbyCopyExports - 1) {
		id := SyncPoint{Epoch: 2, Seq: 10 + n, At: time.UnixMilli(1)}.ID()
		s.Object.Snapshots = append(s.Object.Snapshots, drivers.SnapshotObject{ID: id, Ready: true, Root: "/pool/r/" + string(id), Order: 10 + n})
	}
	s.Exports, s.SnapshotsInUse = nil, make(map[cairn.SnapshotID]bool)
	for _, snap := range s.Object.Snapshots[1:] {
		s.Exports, s.SnapshotsInUse[snap.ID] = append(s.Exports, s.standbyExportSpec(snap)), true
	}
}

func snapshotSet(id cairn.SnapshotID) map[cairn.SnapshotID]bool {
	return map[cairn.SnapshotID]bool{id: true}
}
