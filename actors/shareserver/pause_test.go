package shareserver

import (
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// runWithTwoExports runs a test with one server on n1, which exports the shares a and b.
func runWithTwoExports(t *testing.T, test func(*fixture, cairn.ShareServerID, *fakeSandbox)) {
	run(t, func(f *fixture) {
		id := f.createShare("a", "n1", "n2")
		f.createShare("b", "n1", "n2")
		f.mustExport("a", "b")
		box := f.running()[0]
		box.wantPaused("at first", false)
		test(f, id, box)
	})
}

func TestClientsArePausedDuringMove(t *testing.T) {
	runWithTwoExports(t, func(f *fixture, id cairn.ShareServerID, old *fakeSandbox) {
		f.mustApply(&fsm.MoveShareServer{ID: id, Move: "move", Target: "n2"})
		f.mustUnexport("n1", "an1")
		f.mustExport("b") // A changed rule of a share that has not left yet.
		advanceTime(arrivalPause + time.Second)
		old.wantPaused("with one share gone", true)

		f.reportReplicas()
		f.wantServer(id, cairn.ServerActive, "", "n2")
		next := f.running()[0]
		f.mustExport("a")
		next.wantPaused("with one share missing", true)
		f.mustExport("b")
		next.wantPaused("with both shares", false)
	})
}

func TestClientsResumeAfterCancelledMove(t *testing.T) {
	runWithTwoExports(t, func(f *fixture, id cairn.ShareServerID, box *fakeSandbox) {
		f.mustApply(&fsm.MoveShareServer{ID: id, Move: "move", Target: "n2"})
		f.mustUnexport("n1", "an1")
		f.mustUnexport("n1", "bn1")
		f.mustApply(&fsm.CancelShareServerMove{ID: id})
		f.mustExport("a")
		box.wantPaused("with one share missing", true)
		f.mustExport("b")
		box.wantPaused("with both shares", false)
	})
}

func TestMissingExportPausesClientsOnlyWhenGateOpens(t *testing.T) {
	runWithTwoExports(t, func(f *fixture, _ cairn.ShareServerID, box *fakeSandbox) {
		f.mustUnexport("n1", "an1")
		box.wantPaused("without a promotion", false)
		if err := box.spec.Verify(f.Context()); err != nil {
			f.Fatal(err)
		}
		box.wantPaused("after the gate has opened", true)
		advanceTime(arrivalPause + time.Second)
		box.wantPaused("after the limit", false)
		advanceTime(checkInterval - arrivalPause + 10*time.Second)
		box.wantPaused("after the next check", false)
	})
}

func TestClientsArePausedUntilMountedSnapshotIsExported(t *testing.T) {
	runWithTwoExports(t, func(f *fixture, id cairn.ShareServerID, box *fakeSandbox) {
		f.mustApply(&fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "s", Share: "a", Name: "s"}})
		report := func() {
			for r := range f.View().ReplicasOf("a") {
				f.mustApply(&fsm.ReportReplica{
					Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: r.Have,
					Snapshots: []fsm.SnapshotHave{{Snapshot: "s", Have: cairn.Present}},
				})
			}
		}
		report()
		f.mustApply(&fsm.AllowAccess{Rule: cairn.AccessRule{ID: "r", Share: "a", Snapshot: "s", Kind: cairn.AccessIP, Who: "10.0.0.1", Level: cairn.AccessRO}})
		report()
		if err := box.spec.Verify(f.Context()); err != nil {
			f.Fatal(err)
		}
		box.wantPaused("without the snapshot", true)
		spec := drivers.ExportSpec{ID: drivers.ExportID{Replica: "an1", Snapshot: "s"}, Share: "a", Epoch: f.View().Replica("an1").Epoch, Server: id}
		if _, err := f.router("n1").Export(f.Context(), spec); err != nil {
			f.Fatal(err)
		}
		box.wantPaused("with the snapshot", false)
	})
}
