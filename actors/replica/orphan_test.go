package replica

import (
	"bytes"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
)

// runSweeper sweeps the pool, runs the actors that the sweep wakes, and returns their IDs.
func (f *fixture) runSweeper() string {
	f.Helper()
	var woken []string
	sweeper := &Sweeper{Actor: f.actor, Wake: func(key actors.Key) {
		if key.Kind != cairn.KindReplica {
			f.Fatalf("woke %s", key)
		}
		woken = append(woken, key.ID)
	}}
	if outcome, err := sweeper.Reconcile(f.Context(), string(poolOne)); err != nil || outcome.Again <= 0 {
		f.Fatalf("sweep: %+v, %v", outcome, err)
	}
	for _, id := range woken {
		if _, err := f.actor.Reconcile(f.Context(), id); err != nil {
			f.Fatal(err)
		}
	}
	return strings.Join(woken, " ")
}

// A recovered cluster serves nothing until its pools are searched, so one replica must not block that.
func TestCorruptReplicaDoesNotHideOrphans(t *testing.T) {
	f := newOfflineFixture(t)
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	if _, err := f.pool.Create(t.Context(), drivers.CreateSpec{ID: "r-moved", Epoch: 7, Size: mib}); err != nil {
		t.Fatal(err)
	}
	removeData := func(id string) {
		if err := os.RemoveAll(filepath.Join(f.path, id, "data")); err != nil {
			t.Fatal(err)
		}
	}
	removeData("r-a")
	if got := f.runSweeper(); got != "r-moved" {
		t.Errorf("the sweep woke %q, want the orphan", got)
	}
	if found, err := FindOrphans(t.Context(), f.pool, f); err != nil || len(found) != 1 || found[0].ID != "r-moved" {
		t.Errorf("found %+v, %v; want the orphan", found, err)
	}
	removeData("r-moved")
	if _, err := FindOrphans(t.Context(), f.pool, f); !errors.Is(err, cairn.ErrCorrupt) {
		t.Errorf("a corrupt orphan gives %v, want ErrCorrupt", err)
	}
}

func TestSweepRetainsOnlyCompleteOrphans(t *testing.T) {
	var log bytes.Buffer
	f := newOfflineFixture(t, func(c *Config) { c.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	if _, err := f.pool.Create(t.Context(), drivers.CreateSpec{ID: "r-restored", Epoch: 7, Size: mib}); err != nil {
		t.Fatal(err)
	}
	if _, err := f.pool.CreateSnapshot(t.Context(), "r-restored", 7, "snap9"); err != nil {
		t.Fatal(err)
	}
	f.faults.crashAt = f.faults.points + 4
	if _, err := f.pool.Create(t.Context(), drivers.CreateSpec{ID: "r-half", Epoch: 7, Size: mib}); err == nil {
		t.Fatal("create did not crash")
	}
	f.faults.crashAt, f.faults.dead = 0, false
	if got := describeObjects(t, f.pool); got != "r-a, r-half*, r-restored @snap9" {
		t.Fatalf("objects %q", got)
	}
	if got := f.runSweeper(); got != "r-half r-restored" {
		t.Errorf("woken: %s", got)
	}
	if got := describeObjects(t, f.pool); got != "r-a, r-restored @snap9" {
		t.Errorf("objects = %q, want the incomplete orphan deleted and the complete one retained", got)
	}
	if list := f.actor.Orphans(); len(list) != 1 || list[0] != (Orphan{"r-restored", poolOne, mib, 1}) {
		t.Errorf("orphans %+v", list)
	}
	if n := strings.Count(log.String(), "belongs to no replica"); n != 1 {
		t.Errorf("%d log lines about the orphan", n)
	}
	f.runSweeper()
	if n := strings.Count(log.String(), "belongs to no replica"); n != 1 {
		t.Errorf("%d log lines about the orphan after two sweeps, want one", n)
	}
	if found, err := FindOrphans(t.Context(), f.pool, f); err != nil || len(found) != 1 || found[0].ID != "r-restored" || found[0].Epoch != 7 || found[0].Format != cairn.FormatFiles {
		t.Errorf("found %+v, %v", found, err)
	}
	if _, err := FindOrphan(t.Context(), f.pool, f, "r-a"); !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("a replica with a row was found as an orphan: %v", err)
	}
	for _, err := range []error{f.pool.DeleteSnapshot(t.Context(), "r-restored", 7, "snap9"), f.pool.Delete(t.Context(), "r-restored", 7)} {
		if err != nil {
			t.Fatal(err)
		}
	}
	f.runSweeper()
	if list := f.actor.Orphans(); len(list) != 0 {
		t.Errorf("orphans %+v after an operator removed it", list)
	}
}

// TestOrphanCanBeAdoptedAsShare adopts orphaned storage objects as shares and reads them as a
// client. If an orphan has a sync point, the share serves that sync point's data, and the orphan's
// live data is preserved.
func TestOrphanCanBeAdoptedAsShare(t *testing.T) {
	f := newFixture(t)
	f.addOrphans()
	f.runSweeper()
	for _, test := range []struct{ name, data, objects string }{
		{"lost", "other data", "r-lost @old-lost"},
		{"standby", "as of sync-00000007-00000001-000000000001", "r-standby @"},
	} {
		f.mustApply(t, newManageOrphanCommand(test.name))
		f.mustApply(t, newAllowCommand(test.name, "", cairn.AccessRW))
		f.reconcileShareUntilStable(test.name)
		f.expectFile(f.fileURL(test.name, "x"), test.data)
		if s := f.shareRow(test.name); s.Status != cairn.StatusAvailable || !s.Fault.Healthy() {
			t.Errorf("share %+v", s)
		}
		if got := describeObjects(t, f.pool); !strings.Contains(got, test.objects) {
			t.Errorf("objects %s, want %s", got, test.objects)
		}
	}
	if list := f.actor.Orphans(); len(list) != 0 {
		t.Errorf("orphans %+v, want none", list)
	}
	kept := f.View().SnapshotByName("s-standby", "diverged-8")
	if kept == nil {
		t.Fatal("no diverged snapshot preserves the data after the newest sync point")
	}
	if data, err := os.ReadFile(filepath.Join(f.path, "r-standby", "snapshots", string(kept.ID), "x")); err != nil || string(data) != "other data" {
		t.Errorf("diverged data = %q, %v; want the orphan's live data", data, err)
	}
}

func TestOrphanIsUnexportedButKeepsItsData(t *testing.T) {
	f := newOfflineFixture(t)
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	f.cfg.Viewer = newTestState(t, nil) // Simulate a restore of a cluster state that lacks the share.
	f.startActor()
	f.runSweeper()
	if list, _ := f.exporter.Exports(t.Context()); len(list) != 0 {
		t.Errorf("exports %+v", list)
	}
	if got := describeObjects(t, f.pool); got != "r-a" {
		t.Errorf("objects %q, want the data kept", got)
	}
}

func TestReplicaOfAnotherNodeIsLeftAlone(t *testing.T) {
	f := newOfflineFixture(t)
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	f.cfg.Node = "node-2"
	f.startActor()
	reports := f.reports
	if err := f.reconcileOnce("a"); err != nil {
		t.Fatal(err)
	}
	if list, _ := f.exporter.Exports(t.Context()); len(list) != 0 || describeObjects(t, f.pool) != "r-a" || f.reports != reports {
		t.Errorf("exports %+v, objects %s, %d reports", list, describeObjects(t, f.pool), f.reports-reports)
	}
}

func TestActiveOrphanContinuesWithItsLiveData(t *testing.T) {
	f := newFixture(t)
	f.addOrphans()
	mustSucceed(t, f.pool.RecordActive(t.Context(), "r-standby", orphanEpoch))
	f.mustApply(t, newManageOrphanCommand("standby"))
	f.mustApply(t, newAllowCommand("standby", "", cairn.AccessRW))
	f.reconcileShareUntilStable("standby")
	f.expectFile(f.fileURL("standby", "x"), "other data")
}
