package replica

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// staleViewer simulates a node whose local view can be frozen at an old state. ReadView fails if
// noQuorum is set. Otherwise it advances the frozen view to the current state.
type staleViewer struct {
	*testState
	old      *fsm.View
	noQuorum bool
}

func (b *staleViewer) View() *fsm.View {
	if b.old != nil {
		return b.old
	}
	return b.testState.View()
}

func (b *staleViewer) ReadView(ctx context.Context) (*fsm.View, error) {
	if b.noQuorum {
		return nil, fmt.Errorf("no leader: %w", cairn.ErrUnavailable)
	}
	view, err := b.testState.ReadView(ctx)
	if b.old != nil {
		b.old = view
	}
	return view, err
}

func newStaleViewFixture(t *testing.T) (*fixture, *staleViewer) {
	f := newOfflineFixture(t)
	b := &staleViewer{testState: f.testState}
	f.cfg.Viewer = b
	f.startActor()
	return f, b
}

func TestStaleViewCannotRepeatRevert(t *testing.T) {
	f, b := newStaleViewFixture(t)
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	f.mustApply(t, newSnapshotCommand("a", "snap1"))
	f.reconcileShareUntilStable("a")
	f.mustApply(t, &fsm.RevertShare{ID: "s-a", Snapshot: "snap1", Task: "task-1"})
	mustSucceed(t, f.reconcileOnce("a")) // The first reconciliation only checks that the revert is possible.
	old := f.View()
	f.reconcileShareUntilStable("a")
	written := filepath.Join(f.path, "r-a", "data", "x")
	if err := os.WriteFile(written, []byte("acknowledged"), 0o644); err != nil {
		t.Fatal(err)
	}
	f.restartProcess()
	b.old = old // The restarted node has not caught up with the log.
	_ = f.reconcileOnce("a")
	if _, err := os.Stat(written); err != nil {
		t.Fatalf("data written after the revert was lost: %v", err)
	}
	f.restartProcess()
	b.old, b.noQuorum = old, true
	if err := f.reconcileOnce("a"); !errors.Is(err, cairn.ErrUnavailable) {
		t.Fatalf("pass without a leader: %v", err)
	}
	if _, err := os.Stat(written); err != nil {
		t.Fatalf("data written after the revert was lost: %v", err)
	}
}

func TestStaleViewCannotRecreateDeletedShare(t *testing.T) {
	f, b := newStaleViewFixture(t)
	f.requestShare("a")
	old := f.View()
	f.reconcileShareUntilStable("a")
	f.mustApply(t, &fsm.DeleteShare{ID: "s-a"})
	f.reconcileShareUntilStable("a")
	f.restartProcess()
	b.old = old
	if err := f.reconcileOnce("a"); err != nil {
		t.Fatal(err)
	}
	if got := describeObjects(t, f.pool); got != "" {
		t.Errorf("objects %q of a share that is gone", got)
	}
}

// TestExportsContinueWithoutQuorum checks that a running process keeps exporting without a quorum,
// but a process that starts without one exports nothing.
func TestExportsContinueWithoutQuorum(t *testing.T) {
	f, b := newStaleViewFixture(t)
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	f.requestShare("b")
	b.noQuorum = true
	if err := f.exporter.Unexport(t.Context(), drivers.ExportID{Replica: "r-a"}); err != nil {
		t.Fatal(err)
	}
	f.actor.exportTables()[cairn.ProtocolWebDAV].invalidate()
	if err := f.reconcileOnce("a"); err != nil {
		t.Error(err)
	}
	f.expectExports("r-a")
	if err := f.reconcileOnce("b"); !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("pass: %v, want unavailable", err)
	}
	if got := describeObjects(t, f.pool); got != "r-a" {
		t.Errorf("objects %q, want nothing new", got)
	}
	f.restartProcess()
	if err := f.reconcileOnce("a"); !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("first pass of a process: %v, want unavailable", err)
	}
	f.expectExports()
}

// expectExports checks that exactly the given replicas are exported.
func (f *fixture) expectExports(want ...cairn.ReplicaID) {
	f.Helper()
	list, err := f.exporter.Exports(f.Context())
	var got []cairn.ReplicaID
	for _, spec := range list {
		got = append(got, spec.ID.Replica)
	}
	if err != nil || !slices.Equal(got, want) {
		f.Errorf("exports of %v, %v; want those of %v", got, err, want)
	}
}

// TestRestartDoesNotExportFromStaleView makes a replica read-only for a promotion, and then
// restarts its node with an older cluster state. The node must not export the share, because new
// writes would never reach the new active replica.
func TestRestartDoesNotExportFromStaleView(t *testing.T) {
	for _, policy := range []cairn.FailoverPolicy{cairn.FailoverAuto, cairn.FailoverManual} {
		t.Run(string(policy), func(t *testing.T) {
			f := newFleet(t, 2, policy)
			active := f.nodes[node1]
			active.pool = unsealablePool{&memoryPool{memoryDisk: active.disk, cannotSeal: true, do: active.applyChangeUnlessCrashed}}
			active.actor.cfg.Pools[cairn.MakePoolID(node1, "data")] = active.pool
			f.advanceOneSyncInterval()
			old := f.View()
			f.mustApply(t, &fsm.PromoteShare{Share: fleetShare, Replica: "r2", Task: "t"})
			for f.View().Replica("r1").Have.Sealed == "" {
				f.reconcileNode(active)
			}
			f.open = func(*fleetNode) drivers.Pool { return active.pool }
			f.restartNode(active)
			active.viewer.old = old
			f.reconcileNode(active)
			if m := f.writableNode(); m != nil {
				t.Fatalf("%s accepts writes while the other replica takes over", m.id)
			}
			f.reconcileAllUntilStable()
			if m := f.writableNode(); m == nil || m.id != "node-2" {
				t.Errorf("%+v serves after the promotion, want node-2", m)
			}
		})
	}
}

func TestStaleReportIsRetriedInSameReconcile(t *testing.T) {
	f := newOfflineFixture(t)
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	f.mustApply(t, newSnapshotCommand("a", "snap1"))
	f.faults.before = func(_ context.Context, call string) error {
		if call == "snapshot" {
			// Granting access raises the row's generation during the pass.
			f.mustApply(t, newAllowCommand("a", "", cairn.AccessRW))
		}
		return nil
	}
	f.reports = 0
	if err := f.reconcileOnce("a"); err != nil {
		t.Fatal(err)
	}
	if f.reports != 2 || f.View().Rule("rule-a").State != cairn.RuleActive || !f.replicaRow("a").Settled() {
		t.Errorf("%d reports, rule %s, row %+v; want one rejected report, then one that converges the replica", f.reports, f.View().Rule("rule-a").State, f.replicaRow("a"))
	}
}

func TestReconcileEndsIfDesiredStateKeepsChanging(t *testing.T) {
	f := newOfflineFixture(t)
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	f.mustApply(t, newAllowCommand("a", "", cairn.AccessRW))
	level := cairn.AccessRW
	f.faults.before = func(_ context.Context, call string) error {
		if call == "report" {
			level = map[cairn.AccessLevel]cairn.AccessLevel{cairn.AccessRW: cairn.AccessRO, cairn.AccessRO: cairn.AccessRW}[level]
			f.mustApply(t, &fsm.SetAccess{Share: "s-a", Rules: []cairn.AccessRule{newAllowCommand("a", "", level).Rule}})
		}
		return nil
	}
	if err := f.reconcileOnce("a"); !errors.Is(err, cairn.ErrStale) {
		t.Fatalf("pass: %v, want stale", err)
	}
	f.faults.before = nil
	f.reconcileShareUntilStable("a")
}

func TestShareStaysUnexportedUntilTheRevertIsReported(t *testing.T) {
	f := newOfflineFixture(t)
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	f.mustApply(t, newSnapshotCommand("a", "snap1"))
	f.reconcileShareUntilStable("a")
	f.writePoolFile("r-a/data/x", "later")
	f.mustApply(t, &fsm.RevertShare{ID: "s-a", Snapshot: "snap1", Task: "task-1"})
	mustSucceed(t, f.reconcileOnce("a")) // The first reconciliation only checks that the revert is possible.
	reverts := 0
	f.faults.before = func(ctx context.Context, call string) error {
		switch call {
		case "revert":
			reverts++
		case "report":
			return fmt.Errorf("no leader: %w", cairn.ErrUnavailable)
		case "export":
			t.Error("exported before the state machine knew of the revert")
		}
		return nil
	}
	for range 2 {
		if err := f.reconcileOnce("a"); !errors.Is(err, cairn.ErrUnavailable) {
			t.Fatalf("pass: %v", err)
		}
	}
	if list, _ := f.exporter.Exports(t.Context()); len(list) != 0 || reverts != 1 {
		t.Fatalf("%d reverts, exports %+v; want one, since nothing has changed after it, and nothing exported", reverts, list)
	}
	f.faults.before = nil
	f.reconcileShareUntilStable("a")
	if list, _ := f.exporter.Exports(t.Context()); len(list) != 1 {
		t.Errorf("exports %+v after the report", list)
	}
}

func TestRevertIsNotReportedWhenTheExporterKeepsServing(t *testing.T) {
	f := newOfflineFixture(t)
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	f.mustApply(t, newSnapshotCommand("a", "snap1"))
	f.reconcileShareUntilStable("a")
	f.mustApply(t, &fsm.RevertShare{ID: "s-a", Snapshot: "snap1", Task: "task-1"})
	f.faults.before = failCall("unexport", errors.New("device or resource busy"))
	if err := f.reconcileOnce("a"); err == nil {
		t.Fatal("Reconcile() = nil, want an error")
	}
	if task := f.View().Task("s-a"); task.State != cairn.TaskFailed || f.replicaRow("a").Want.Revert != "" {
		t.Errorf("task %+v: want it failed in the check phase", task)
	}
}

// relocatingExporter moves an export when it gets a rule, as a volume moves to a service address
// with its first host.
type relocatingExporter struct{ drivers.Exporter }

func (e relocatingExporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	_, err := e.Exporter.Export(ctx, spec)
	return []cairn.ExportLocation{{URL: fmt.Sprint("https://address-", len(spec.Rules))}}, err
}

func TestStaleViewDoesNotRestoreOldLocations(t *testing.T) {
	f, b := newStaleViewFixture(t)
	f.cfg.Exporters[cairn.ProtocolWebDAV] = relocatingExporter{f.exporter}
	f.actor = New(f.cfg)
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	f.mustApply(t, newAllowCommand("a", "", cairn.AccessRW))
	b.old = f.View()
	mustSucceed(t, f.reconcileOnce("a"))
	mustSucceed(t, f.reconcileOnce("a"))
	b.old = nil
	f.reconcileShareUntilStable("a")
	if got := f.fileURL("a", ""); got != "https://address-1" {
		t.Errorf("location = %s, want the one of the last export", got)
	}
}
