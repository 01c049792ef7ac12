package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/actors/wake"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// failCall returns a hook that fails every call with the given name.
func failCall(call string, err error) func(context.Context, string) error {
	return func(_ context.Context, c string) error {
		if c == call {
			return err
		}
		return nil
	}
}

func TestDriverErrorsBecomeFaultsAndClear(t *testing.T) {
	for _, tc := range []struct {
		call string
		err  error
		code cairn.FaultCode
	}{
		{"create", cairn.ErrNoSpace, cairn.FaultNoSpace},
		{"create", cairn.ErrExists, cairn.FaultForeign},
		{"create", cairn.ErrInUse, cairn.FaultInUse},
		{"create", cairn.ErrTimeout, cairn.FaultTimeout},
		{"create", context.DeadlineExceeded, cairn.FaultTimeout},
		{"create", cairn.ErrNotSupported, cairn.FaultUnsupport},
		{"create", cairn.ErrDataLoss, cairn.FaultDataLoss},
		{"create", cairn.ErrInvalid, cairn.FaultUnknown},
		{"create", errors.New("error 0x1f"), cairn.FaultUnknown},
		{"export", cairn.ErrTimeout, cairn.FaultExport},
		{"export", errors.New("no such export"), cairn.FaultExport},
		{"stat", errors.New("input/output error"), cairn.FaultPool},
		{"stat", os.ErrPermission, cairn.FaultPool},
		{"stat", cairn.ErrTimeout, cairn.FaultTimeout},
		{"stat", cairn.ErrCorrupt, cairn.FaultUnknown},
	} {
		t.Run(fmt.Sprintf("%s: %v", tc.call, tc.err), func(t *testing.T) {
			f := newOfflineFixture(t)
			f.requestShare("a")
			f.faults.before = failCall(tc.call, fmt.Errorf("the storage says: %w", tc.err))
			for range 3 {
				if err := f.reconcileOnce("a"); err == nil {
					t.Fatal("Reconcile returned nil despite a fault, so it would not be retried")
				}
			}
			expectFault(t, "share", f.shareRow("a").Fault, tc.code, "the storage says")
			if f.reports != 1 || f.shareRow("a").Status != cairn.StatusCreating {
				t.Errorf("%d reports, share %s; want the fault reported once and the share still being created", f.reports, f.shareRow("a").Status)
			}
			f.faults.before = nil
			f.reconcileShareUntilStable("a")
			if s := f.shareRow("a"); s.Status != cairn.StatusAvailable || !s.Fault.Healthy() {
				t.Errorf("share afterwards: %+v", s)
			}
		})
	}
}

func TestMissingDatasetIsNeverRecreated(t *testing.T) {
	f := newFixture(t)
	f.requestShare("a")
	f.mustApply(t, newAllowCommand("a", "", cairn.AccessRW))
	f.reconcileShareUntilStable("a")
	f.putFile("a", "x", "precious")
	home, away := filepath.Join(f.path, "r-a"), filepath.Join(filepath.Dir(f.path), "away")
	if err := os.Rename(home, away); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if err := f.reconcileOnce("a"); !errors.Is(err, cairn.ErrNotFound) {
			t.Fatalf("pass: %v, want not found", err)
		}
	}
	f.restartProcess()
	reports := f.reports
	if err := f.reconcileOnce("a"); err == nil {
		t.Fatal("Reconcile after a restart = nil, want an error")
	}
	expectFault(t, "share", f.shareRow("a").Fault, cairn.FaultMissing, "gone from the pool")
	if f.replicaRow("a").Have.Presence != cairn.Present || describeObjects(t, f.pool) != "" || f.reports != reports {
		t.Fatalf("presence %s, objects %q, %d new reports; want present, no recreated object and no new report",
			f.replicaRow("a").Have.Presence, describeObjects(t, f.pool), f.reports-reports)
	}
	if list, _ := f.exporter.Exports(t.Context()); len(list) != 0 {
		t.Fatalf("still exported: %+v", list)
	}
	if err := os.Rename(away, home); err != nil { // An operator mounts the disk again.
		t.Fatal(err)
	}
	f.reconcileShareUntilStable("a")
	list, _ := f.exporter.Exports(t.Context())
	if !f.shareRow("a").Fault.Healthy() || len(list) != 1 || len(f.replicaRow("a").Have.Locations) != 1 {
		t.Fatalf("after its return: fault %+v, exports %+v", f.shareRow("a").Fault, list)
	}
	if data, err := os.ReadFile(filepath.Join(home, "data", "x")); string(data) != "precious" {
		t.Fatalf("file %q, %v", data, err)
	}
}

func TestMissingDatasetConfirmsOnlyRevocations(t *testing.T) {
	f := newFixture(t)
	f.requestShare("a")
	f.mustApply(t, newAllowCommand("a", "", cairn.AccessRW))
	f.reconcileShareUntilStable("a")
	if err := os.RemoveAll(filepath.Join(f.path, "r-a")); err != nil {
		t.Fatal(err)
	}
	other := newAllowCommand("a", "", cairn.AccessRW)
	other.Rule.ID, other.Rule.Who = "other", "127.0.0.2"
	f.mustApply(t, other)
	f.mustApply(t, &fsm.DenyAccess{Rule: "rule-a"})
	if err := f.reconcileOnce("a"); !errors.Is(err, cairn.ErrNotFound) {
		t.Fatalf("Reconcile() = %v, want not found", err)
	}
	if rule := f.View().Rule("rule-a"); rule != nil {
		t.Errorf("the denied rule is %s, want it removed", rule.State)
	}
	if rule := f.View().Rule("other"); rule.State != cairn.RuleApplying {
		t.Errorf("the new rule is %s, want applying", rule.State)
	}
}

func TestMissingSnapshotIsNeverRecreated(t *testing.T) {
	f := newOfflineFixture(t)
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	f.mustApply(t, newSnapshotCommand("a", "snap1"))
	f.reconcileShareUntilStable("a")
	if err := os.RemoveAll(filepath.Join(f.path, "r-a", "snapshots", "snap1")); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if err := f.reconcileOnce("a"); err == nil {
			t.Fatal("Reconcile() = nil, want an error")
		}
	}
	expectFault(t, "snapshot", f.View().Snapshot("snap1").Fault, cairn.FaultMissing, "gone from the pool")
	if got := describeObjects(t, f.pool); got != "r-a" || !f.shareRow("a").Fault.Healthy() {
		t.Fatalf("objects %q, share fault %+v; want no new snapshot and a healthy share", got, f.shareRow("a").Fault)
	}
	f.mustApply(t, &fsm.DeleteSnapshot{ID: "snap1"})
	f.reconcileShareUntilStable("a")
	if f.View().Snapshot("snap1") != nil {
		t.Error("a missing snapshot cannot be deleted")
	}
}

func TestUnmanagedObjectIsNotTouched(t *testing.T) {
	f := newOfflineFixture(t)
	theirs := filepath.Join(f.path, "r-a")
	if err := os.MkdirAll(filepath.Join(theirs, "data"), 0o755); err != nil {
		t.Fatal(err)
	}
	f.requestShare("a")
	if err := f.reconcileOnce("a"); err == nil {
		t.Fatal("Reconcile() = nil, want an error")
	}
	if s := f.shareRow("a"); s.Fault.Healthy() || s.Status != cairn.StatusCreating {
		t.Fatalf("share %+v: want a fault", s)
	}
	if _, err := os.Stat(filepath.Join(theirs, "data")); err != nil {
		t.Fatal(err)
	}
}

func TestFailingSnapshotDoesNotBlockAccessChanges(t *testing.T) {
	f := newFixture(t)
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	f.faults.before = failCall("snapshot", cairn.ErrNoSpace)
	f.mustApply(t, newSnapshotCommand("a", "snap1"))
	f.mustApply(t, newAllowCommand("a", "", cairn.AccessRW))
	if err := f.reconcileOnce("a"); !errors.Is(err, cairn.ErrNoSpace) {
		t.Fatalf("pass: %v", err)
	}
	if f.View().Rule("rule-a").State != cairn.RuleActive || !f.shareRow("a").Fault.Healthy() {
		t.Fatalf("rule %s, share fault %+v", f.View().Rule("rule-a").State, f.shareRow("a").Fault)
	}
	expectFault(t, "snapshot", f.View().Snapshot("snap1").Fault, cairn.FaultNoSpace, "no space")
	f.putFile("a", "x", "one")
	f.faults.before = nil
	f.mustApply(t, &fsm.RegisterNode{Node: cairn.Node{ID: node1, Name: "n1", Address: "127.0.0.1:1", HTTPAddress: "127.0.0.1:2", CommandVersion: fsm.CutVersion}})
	written := time.Now().UnixNano()
	f.reconcileShareUntilStable("a")
	if s := f.View().Snapshot("snap1"); s.Status != cairn.StatusAvailable || !s.Fault.Healthy() || s.CreatedAt < written {
		t.Fatalf("snapshot = %+v, want it available and created no earlier than the last write (%d)", s, written)
	}
}

// rejectingExporter rejects any rule set that contains one particular client, like an exporter that
// does not support a kind of rule.
type rejectingExporter struct {
	faultyExporter
	rejectedClient string
}

func (p *rejectingExporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	for _, rule := range spec.Rules {
		if rule.Who == p.rejectedClient {
			return nil, fmt.Errorf("rule for %s: %w", rule.Who, cairn.ErrNotSupported)
		}
	}
	return p.faultyExporter.Export(ctx, spec)
}

func TestRejectedRuleKeepsOtherRulesActive(t *testing.T) {
	f := newFixture(t)
	exporter := &rejectingExporter{faultyExporter{f.exporter, f.faults}, "10.9.9.9"}
	f.cfg.Exporters = map[cairn.Protocol]drivers.Exporter{cairn.ProtocolWebDAV: exporter}
	f.actor = New(f.cfg)
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	f.mustApply(t, newAllowCommand("a", "", cairn.AccessRW))
	f.reconcileShareUntilStable("a")
	f.mustApply(t, &fsm.AllowAccess{Rule: cairn.AccessRule{ID: "bad", Share: "s-a", Kind: cairn.AccessIP, Who: "10.9.9.9", Level: cairn.AccessRO}})
	for range 3 {
		if err := f.reconcileOnce("a"); !errors.Is(err, cairn.ErrNotSupported) {
			t.Fatalf("Reconcile() = %v, want the rule to be rejected", err)
		}
	}
	if bad, good := f.View().Rule("bad"), f.View().Rule("rule-a"); bad.State != cairn.RuleError || good.State != cairn.RuleActive {
		t.Fatalf("rules %s and %s, want error and active", bad.State, good.State)
	}
	if !f.shareRow("a").Fault.Healthy() {
		t.Fatalf("share fault %+v", f.shareRow("a").Fault)
	}
	f.putFile("a", "x", "one")
	exporter.rejectedClient = ""
	f.reconcileShareUntilStable("a")
	if bad := f.View().Rule("bad"); bad.State != cairn.RuleActive {
		t.Fatalf("rule is %s after the exporter started to support it, want active", bad.State)
	}
}

func TestRulesChangeWhileResizeFails(t *testing.T) {
	f := newFixture(t)
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	f.mustApply(t, &fsm.SetSize{ID: "s-a", Kind: cairn.TaskExtend, Size: 2 * f.shareRow("a").Size, Task: "extend"})
	reconcileWithFailing := func(calls ...string) *cairn.AccessRule {
		f.faults.before = func(_ context.Context, call string) error {
			if slices.Contains(calls, call) {
				return cairn.ErrNoSpace
			}
			return nil
		}
		if err := f.reconcileOnce("a"); !errors.Is(err, cairn.ErrNoSpace) {
			t.Fatalf("Reconcile() = %v, want the error of the resize", err)
		}
		return f.View().Rule("rule-a")
	}

	f.mustApply(t, newAllowCommand("a", "", cairn.AccessRW))
	if rule := reconcileWithFailing("resize"); rule.State != cairn.RuleActive {
		t.Errorf("the new rule is %s, want active", rule.State)
	}
	f.mustApply(t, &fsm.DenyAccess{Rule: "rule-a"})
	if rule := reconcileWithFailing("resize", "export"); rule == nil {
		t.Error("the rule is removed, although the exporter still has it")
	}
	if rule := reconcileWithFailing("resize"); rule != nil {
		t.Errorf("the denied rule is %s, want it removed", rule.State)
	}
}

// A rule that the exporter rejects does not prevent other rules from being added or removed.
func TestRejectedRuleDoesNotBlockOtherChanges(t *testing.T) {
	f := newFixture(t)
	exporter := &rejectingExporter{faultyExporter{f.exporter, f.faults}, "10.9.9.9"}
	f.cfg.Exporters = map[cairn.Protocol]drivers.Exporter{cairn.ProtocolWebDAV: exporter}
	f.actor = New(f.cfg)
	f.mustApply(t, &fsm.RegisterNode{Node: cairn.Node{ID: node1, Name: "n1", Address: "127.0.0.1:1", HTTPAddress: "127.0.0.1:2", CommandVersion: fsm.CurrentVersion}})
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	rule := func(id, who string) {
		f.mustApply(t, &fsm.AllowAccess{Rule: cairn.AccessRule{ID: cairn.RuleID(id), Share: "s-a", Kind: cairn.AccessIP, Who: who, Level: cairn.AccessRO}})
	}
	states := func(when string, want map[cairn.RuleID]cairn.RuleState) {
		t.Helper()
		for range 3 {
			if err := f.reconcileOnce("a"); !errors.Is(err, cairn.ErrNotSupported) {
				t.Fatalf("Reconcile (%s) = %v, want a rule to be rejected", when, err)
			}
		}
		got := make(map[cairn.RuleID]cairn.RuleState)
		for r := range f.View().RulesOf("s-a", "") {
			got[r.ID] = r.State
		}
		if !maps.Equal(got, want) {
			t.Fatalf("rules %s: %v, want %v", when, got, want)
		}
	}
	for i, who := range []string{"10.0.0.1", "10.0.0.2", "10.9.9.9", "10.0.0.3", "10.0.0.4"} {
		rule(fmt.Sprint("r", i), who)
	}
	states("granted together", map[cairn.RuleID]cairn.RuleState{
		"r0": cairn.RuleActive, "r1": cairn.RuleActive, "r2": cairn.RuleError, "r3": cairn.RuleActive, "r4": cairn.RuleActive,
	})
	rule("later", "10.0.0.5")
	for _, id := range []cairn.RuleID{"r0", "r1", "r3"} {
		f.mustApply(t, &fsm.DenyAccess{Rule: id})
	}
	states("after further grants and revocations", map[cairn.RuleID]cairn.RuleState{"r2": cairn.RuleError, "r4": cairn.RuleActive, "later": cairn.RuleActive})
	f.mustApply(t, &fsm.DenyAccess{Rule: "r2"})
	f.reconcileShareUntilStable("a")
	if f.View().Rule("r2") != nil {
		t.Error("the rejected rule still exists after it was revoked")
	}
}

func TestHangingDriverCallTimesOutAndIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newOfflineFixture(t)
		f.requestShare("a")
		f.faults.before = func(ctx context.Context, call string) error {
			if call == "create" {
				<-ctx.Done()
				return ctx.Err()
			}
			return nil
		}
		begin := time.Now()
		if err := f.reconcileOnce("a"); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("pass: %v", err)
		}
		if took := time.Since(begin); took != time.Minute {
			t.Errorf("the call timed out after %v, want the default of one minute", took)
		}
		expectFault(t, "share", f.shareRow("a").Fault, cairn.FaultTimeout, "create")
		f.faults.before = nil
		f.reconcileShareUntilStable("a")
		if s := f.shareRow("a"); s.Status != cairn.StatusAvailable {
			t.Errorf("share %+v", s)
		}
	})
}

func TestTimedOutCallThatSucceededIsNotRepeated(t *testing.T) {
	f := newOfflineFixture(t)
	f.requestShare("a")
	creates := 0
	f.faults.after = func(_ context.Context, call string) error {
		if call == "create" {
			creates++
			return cairn.ErrTimeout
		}
		return nil
	}
	if err := f.reconcileOnce("a"); err == nil {
		t.Fatal("Reconcile did not return the timeout")
	}
	f.reconcileShareUntilStable("a")
	if creates != 1 || f.shareRow("a").Status != cairn.StatusAvailable {
		t.Errorf("%d creates, share %s; want the retry to observe the object instead of creating it again", creates, f.shareRow("a").Status)
	}
}

func TestDriverPanicFailsOnlyOneReconciliation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newOfflineFixture(t)
		runtime := f.startRuntime()
		var panicked atomic.Bool
		f.faults.before = func(_ context.Context, call string) error {
			if call == "create" && panicked.CompareAndSwap(false, true) {
				panic("index out of range")
			}
			return nil
		}
		f.requestShare("a")
		f.requestShare("b")
		<-time.After(10 * time.Second) // The synctest bubble makes this wait virtual.
		synctest.Wait()
		for _, name := range []string{"a", "b"} {
			if s := f.shareRow(name); s.Status != cairn.StatusAvailable {
				t.Errorf("share %+v", s)
			}
		}
		if s := runtime.Stats(); s.Panics != 1 {
			t.Errorf("stats %+v, want one panic", s)
		}
	})
}

// startRuntime runs the actor in a runtime that is woken by state changes, as on a real node.
func (f *fixture) startRuntime() *actors.Runtime {
	runtime := actors.New(actors.Config{})
	runtime.Handle(cairn.KindReplica, f.actor)
	runtime.Handle(cairn.KindPool, &Sweeper{Actor: f.actor, Wake: runtime.Wake})
	dispatcher := &wake.Dispatcher{Node: node1, Machine: f.machine, Sources: []wake.Source{KeysToWake}, Wake: runtime.Wake}
	go dispatcher.Run(f.Context())
	f.Cleanup(func() {
		if err := runtime.Close(context.Background()); err != nil {
			f.Error(err)
		}
	})
	return runtime
}

func TestRecheckDetectsLostDatasetAndExport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newOfflineFixture(t)
		f.startRuntime()
		f.requestShare("a")
		f.requestShare("b")
		<-time.After(time.Second) // All waits in this test use virtual time.
		synctest.Wait()
		if f.shareRow("a").Status != cairn.StatusAvailable || f.shareRow("b").Status != cairn.StatusAvailable {
			t.Fatalf("shares %+v, %+v", f.shareRow("a"), f.shareRow("b"))
		}
		if err := os.RemoveAll(filepath.Join(f.path, "r-a")); err != nil {
			t.Fatal(err)
		}
		if err := f.exporter.Unexport(t.Context(), drivers.ExportID{Replica: "r-b"}); err != nil {
			t.Fatal(err)
		}
		<-time.After(3 * time.Minute)
		synctest.Wait()
		expectFault(t, "share a", f.shareRow("a").Fault, cairn.FaultMissing, "gone")
		if list, _ := f.exporter.Exports(t.Context()); len(list) != 1 || list[0].ID.Replica != "r-b" {
			t.Errorf("exports = %+v, want only the restored export of b", list)
		}
		index := f.View().Index()
		<-time.After(time.Hour)
		synctest.Wait()
		if f.View().Index() != index {
			t.Errorf("%d log entries in an hour in which nothing happened", f.View().Index()-index)
		}
	})
}

func TestSnapshotPausesWritesAndLogsDuration(t *testing.T) {
	var log bytes.Buffer
	f := newFixture(t, func(c *Config) { c.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	f.mustApply(t, newAllowCommand("a", "", cairn.AccessRW))
	f.reconcileShareUntilStable("a")
	f.putFile("a", "x", "one")
	url, put := f.fileURL("a", "x"), make(chan int, 1)
	f.faults.whilePaused = func() {
		go func() {
			request, _ := http.NewRequest(http.MethodPut, url, strings.NewReader("two"))
			response, err := f.client.Do(request)
			if err != nil {
				put <- 0
				return
			}
			response.Body.Close()
			put <- response.StatusCode
		}()
		select {
		case status := <-put:
			t.Errorf("a write got through with status %d", status)
			put <- status
		case <-time.After(50 * time.Millisecond): // An unblocked write would finish within this time.
		}
	}
	f.mustApply(t, newSnapshotCommand("a", "snap1"))
	f.reconcileShareUntilStable("a")
	if status := <-put; status/100 != 2 {
		t.Fatalf("the paused write ended with status %d", status)
	}
	data, err := os.ReadFile(filepath.Join(f.path, "r-a", "snapshots", "snap1", "x"))
	if err != nil || string(data) != "one" {
		t.Errorf("the snapshot holds %q, %v; want what was written before", data, err)
	}
	f.expectFile(url, "two")
	if !strings.Contains(log.String(), "writers were held") || !strings.Contains(log.String(), "frozen=") {
		t.Errorf("log lacks the freeze time:\n%s", &log)
	}
}

// nonQuiescingExporter cannot pause writes, like an NFS server.
type nonQuiescingExporter struct{ drivers.Exporter }

func TestNonAtomicSnapshotFailsWithoutQuiesce(t *testing.T) {
	f := newOfflineFixture(t)
	f.cfg.Exporters = map[cairn.Protocol]drivers.Exporter{cairn.ProtocolWebDAV: nonQuiescingExporter{f.exporter}}
	f.actor = New(f.cfg)
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	f.mustApply(t, newSnapshotCommand("a", "snap1"))
	if err := f.reconcileOnce("a"); !errors.Is(err, cairn.ErrNotSupported) {
		t.Errorf("a pass that would tear the snapshot: %v; want cairn.ErrNotSupported", err)
	}
	expectFault(t, "snapshot", f.View().Instance("snap1", "r-a").Fault, cairn.FaultUnsupport, "cannot be made to wait")
	if f.reconcileShareUntilStable("a"); f.View().Snapshot("snap1") != nil {
		t.Error("the snapshot is still being retried")
	}
	if object, err := f.pool.Stat(t.Context(), "r-a"); err != nil || len(object.Snapshots) > 0 {
		t.Errorf("the pool has %+v, %v; want no snapshot", object, err)
	}
}

// noopResizePool reports that a resize succeeded without performing it.
type noopResizePool struct{ faultyPool }

func (noopResizePool) Resize(context.Context, cairn.ReplicaID, uint64, int64) error { return nil }

func TestDriverCallWithoutEffectReportsFault(t *testing.T) {
	f := newOfflineFixture(t)
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	f.cfg.Pools = map[cairn.PoolID]drivers.Pool{poolOne: noopResizePool{faultyPool{f.pool, f.faults}}}
	f.actor = New(f.cfg)
	f.mustApply(t, &fsm.ResizeShare{ID: "s-a", Size: 128 * mib, Task: "task-1"})
	if err := f.reconcileOnce("a"); err == nil {
		t.Fatal("Reconcile() = nil, want an error")
	}
	expectFault(t, "share", f.shareRow("a").Fault, cairn.FaultUnknown, "had no effect")
	if task := f.View().Task("s-a"); !task.Running() || f.shareRow("a").Size != 64*mib {
		t.Errorf("task %+v, share %+v", task, f.shareRow("a"))
	}
}
