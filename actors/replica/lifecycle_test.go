package replica

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// TestShareLifecycle runs every operation on a share, with real files, real HTTP and the real state
// machine.
func TestShareLifecycle(t *testing.T) {
	f := newFixture(t)
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	if s := f.shareRow("a"); s.Status != cairn.StatusAvailable || !s.Fault.Healthy() {
		t.Fatalf("share after create: %+v", s)
	}
	if status, _ := f.doHTTP(http.MethodPut, f.fileURL("a", "x"), "nobody"); status != http.StatusForbidden && status != http.StatusUnauthorized && status != http.StatusNotFound {
		t.Fatalf("PUT without a rule: %d, want a refusal", status)
	}
	f.mustApply(t, newAllowCommand("a", "", cairn.AccessRW))
	f.reconcileShareUntilStable("a")
	if rule := f.View().Rule("rule-a"); rule.State != cairn.RuleActive {
		t.Fatalf("rule is %s, want active", rule.State)
	}
	f.putFile("a", "x", "one")

	f.mustApply(t, newSnapshotCommand("a", "snap1"))
	f.reconcileShareUntilStable("a")
	if s := f.View().Snapshot("snap1"); s.Status != cairn.StatusAvailable {
		t.Fatalf("snapshot %+v", s)
	}
	f.putFile("a", "x", "two")
	f.putFile("a", "y", "late")

	f.mustApply(t, newAllowCommand("a", "snap1", cairn.AccessRO))
	f.reconcileShareUntilStable("a")
	mounted := f.View().Instance("snap1", "r-a").Locations
	if len(mounted) != 1 {
		t.Fatalf("mounted snapshot has locations %v", mounted)
	}
	f.expectFile(mounted[0].URL+"x", "one")
	if status, _ := f.doHTTP(http.MethodPut, mounted[0].URL+"x", "three"); status/100 == 2 {
		t.Fatalf("PUT into a snapshot: %d", status)
	}

	f.mustApply(t, &fsm.RevertShare{ID: "s-a", Snapshot: "snap1", Task: "task-1"})
	f.reconcileShareUntilStable("a")
	f.expectFile(f.fileURL("a", "x"), "one")
	if status, _ := f.doHTTP(http.MethodGet, f.fileURL("a", "y"), ""); status != http.StatusNotFound {
		t.Fatalf("GET of a file made after the snapshot: %d, want 404", status)
	}
	f.putFile("a", "x", "three")
	// Revert to the same snapshot a second time.
	f.mustApply(t, &fsm.RevertShare{ID: "s-a", Snapshot: "snap1", Task: "task-2"})
	f.reconcileShareUntilStable("a")
	f.expectFile(f.fileURL("a", "x"), "one")

	f.checkResizeAndClone()

	f.mustApply(t, &fsm.DenyAccess{Rule: "rule-a"})
	f.reconcileShareUntilStable("a")
	if status, _ := f.doHTTP(http.MethodGet, f.fileURL("a", "x"), ""); status == http.StatusOK || f.View().Rule("rule-a") != nil {
		t.Fatalf("GET after the rule was denied: %d, rule %+v", status, f.View().Rule("rule-a"))
	}
	f.mustApply(t, &fsm.DeleteSnapshot{ID: "snap1"})
	f.reconcileShareUntilStable("a")
	if f.View().Snapshot("snap1") != nil || describeObjects(t, f.pool) != "r-a, r-b" {
		t.Fatalf("after the snapshot's deletion: row %+v, objects %s", f.View().Snapshot("snap1"), describeObjects(t, f.pool))
	}
	f.checkUnmanageAndManage()
	f.mustApply(t, &fsm.DeleteShare{ID: "s-b"})
	f.reconcileShareUntilStable("b")
	if got := describeObjects(t, f.pool); f.shareRow("b") != nil || got != "" {
		t.Fatalf("after the deletion: share %+v, objects %q", f.shareRow("b"), got)
	}
	if used := f.View().Provisioned(poolOne); used != 0 {
		t.Errorf("Provisioned() = %d bytes, want 0", used)
	}
}

func (f *fixture) checkResizeAndClone() {
	f.mustApply(f.T, &fsm.ResizeShare{ID: "s-a", Size: 128 * mib, Task: "task-3"})
	f.reconcileShareUntilStable("a")
	if s := f.shareRow("a"); s.Size != 128*mib {
		f.Fatalf("share has %d after extend", s.Size)
	}
	f.putFile("a", "big", strings.Repeat("x", int(2*mib)))
	f.mustApply(f.T, &fsm.ResizeShare{ID: "s-a", Size: mib, Task: "task-4"})
	if err := f.reconcileOnce("a"); err == nil {
		f.Fatal("shrink below what is used: the pass did not fail")
	}
	f.reconcileShareUntilStable("a")
	if task := f.View().Task("s-a"); task.State != cairn.TaskFailed || task.Fault.Code != cairn.FaultDataLoss || !strings.Contains(task.Fault.Message, "MiB") {
		f.Fatalf("task of a rejected shrink = %+v, want failed with the used size", task)
	}
	if s := f.shareRow("a"); s.Size != 128*mib || !s.Fault.Healthy() {
		f.Fatalf("share after a rejected shrink: %+v", s)
	}
	// This write succeeds, because the rejected shrink has left the original size limit in force.
	f.putFile("a", "big2", strings.Repeat("x", int(2*mib)))
	f.mustApply(f.T, &fsm.ResizeShare{ID: "s-a", Size: 16 * mib, Task: "task-5"})
	f.reconcileShareUntilStable("a")
	if s := f.shareRow("a"); s.Size != 16*mib {
		f.Fatalf("share has %d after shrink", s.Size)
	}
	if status, _ := f.doHTTP(http.MethodPut, f.fileURL("a", "big3"), strings.Repeat("x", int(20*mib))); status != http.StatusInsufficientStorage {
		f.Fatalf("PUT beyond the size: %d, want 507", status)
	}
	f.requestShare("b", func(c *fsm.CreateShare) { c.Share.Source, c.Share.Size = "snap1", 64*mib })
	f.reconcileShareUntilStable("b")
	f.mustApply(f.T, newAllowCommand("b", "", cairn.AccessRW))
	f.reconcileShareUntilStable("b")
	f.expectFile(f.fileURL("b", "x"), "one")
}

func (f *fixture) checkUnmanageAndManage() {
	f.mustApply(f.T, &fsm.UnmanageShare{ID: "s-a", Task: "task-6", Release: "theirs"})
	f.reconcileShareUntilStable("a")
	data, err := os.ReadFile(filepath.Join(f.path, "theirs", "x"))
	if f.shareRow("a") != nil || err != nil || string(data) != "one" {
		f.Fatalf("after unmanage: share %+v, file %q, %v", f.shareRow("a"), data, err)
	}
	f.requestShare("c", func(c *fsm.CreateShare) { c.Adopt, c.Task = "theirs", "task-7" })
	f.reconcileShareUntilStable("c")
	f.mustApply(f.T, newAllowCommand("c", "", cairn.AccessRO))
	f.reconcileShareUntilStable("c")
	f.expectFile(f.fileURL("c", "x"), "one")
	f.mustApply(f.T, &fsm.DeleteShare{ID: "s-c"})
	f.reconcileShareUntilStable("c")
}
