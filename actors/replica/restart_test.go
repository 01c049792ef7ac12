package replica

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

func TestRestartWaitsForExportsThatHaveClients(t *testing.T) {
	f := newOfflineFixture(t)
	for _, name := range []string{"a", "b", "unused"} {
		f.requestShare(name)
		f.reconcileShareUntilStable(name)
	}
	f.mustApply(t, newSnapshotCommand("a", "snap1"))
	f.reconcileShareUntilStable("a")
	f.mustApply(t, newAllowCommand("a", "snap1", cairn.AccessRO))
	for _, name := range []string{"a", "b"} {
		f.mustApply(t, newAllowCommand(name, "", cairn.AccessRW))
		f.reconcileShareUntilStable(name)
	}
	f.requestShare("new")
	f.restartProcess()

	a, b := drivers.ExportID{Replica: f.replicaRow("a").ID}, drivers.ExportID{Replica: f.replicaRow("b").ID}
	expectMissing := func(limit time.Duration, want ...drivers.ExportID) {
		t.Helper()
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			got := f.actor.WaitForExports(t.Context(), cairn.ProtocolWebDAV)
			if took := time.Since(start).Truncate(time.Second); !slices.Equal(got, want) || took != limit {
				t.Errorf("missing after %s: %v; want %v after %s", took, got, want, limit)
			}
		})
	}
	expectMissing(restoreTimeout, a, drivers.ExportID{Replica: a.Replica, Snapshot: "snap1"}, b)
	f.reconcileShareUntilStable("a")
	expectMissing(restoreTimeout, b)
	f.reconcileShareUntilStable("b")
	expectMissing(0)
}

func TestRestartedActiveReplicaReportsAlthoughNothingChanged(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverManual)
	m := f.writableNode()
	f.restartNode(m)
	for node := range f.View().Nodes() {
		f.mustApply(t, &fsm.RegisterNode{Node: *node})
	}
	if got := slices.Collect(f.View().Conditions()); len(got) != 1 || got[0].Reason != cairn.ReasonResuming {
		t.Errorf("conditions before the export: %+v", got)
	}
	f.reconcileAllUntilStable()
	if got := slices.Collect(f.View().Conditions()); len(got) != 0 || f.writableNode() != m {
		t.Errorf("conditions after the export: %+v", got)
	}
}
