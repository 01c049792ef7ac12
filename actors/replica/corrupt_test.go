package replica

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// newCorruptFleet returns a fleet whose standby has damaged snapshots, which a drill has detected.
func newCorruptFleet(t *testing.T) *drillFleet {
	f := newDrillFleet(t)
	f.mustApply(t, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "p1", Share: fleetShare, Name: "p1"}})
	f.advanceOneSyncInterval()
	object, err := f.standby.pool.Stat(t.Context(), "r2")
	mustSucceed(t, err)
	for _, snap := range object.Snapshots {
		mustSucceed(t, os.WriteFile(filepath.Join(snap.Root, "file"), []byte("rot"), 0o600))
	}
	_, err = f.newDriller().Drill(t.Context(), "r2")
	mustSucceed(t, err)
	return f
}

func (f *drillFleet) expectCorrupt() {
	f.Helper()
	if row := f.View().Replica("r2"); row.State != cairn.ReplicaOutOfSync || row.Have.Fault.Code != cairn.FaultCorrupt {
		f.Fatalf("the standby is %s with fault %+v", row.State, row.Have.Fault)
	}
}

func TestCorruptStandbyIsNotPromoted(t *testing.T) {
	f := newCorruptFleet(t)
	f.writeFile("later", "three")
	f.restartNode(f.standby)
	f.advanceOneSyncInterval()
	f.expectCorrupt()
	index := f.View().Index()
	f.advanceOneSyncInterval()
	if f.View().Index() != index {
		t.Error("the standby keeps reporting")
	}
	result, err := f.Apply(t.Context(), fsm.Meta{At: 1}, &fsm.PromoteShare{Share: fleetShare, Replica: "r2", Task: "t"})
	if err != nil || !errors.Is(result.Err, cairn.ErrPrecondition) {
		t.Errorf("PromoteShare: %v, %v; want cairn.ErrPrecondition", err, result.Err)
	}
	f.mustApply(t, &fsm.RemoveReplica{Replica: "r2"})
	f.reconcileAllUntilStable()
	if row := f.View().Replica("r2"); row != nil {
		t.Errorf("the standby cannot be removed: %+v", row)
	}
}

// TestCorruptStandbyIsCopiedAgain crashes the standby's process at a different step of the repair
// in each case.
func TestCorruptStandbyIsCopiedAgain(t *testing.T) {
	for _, steps := range []int{0, 1, 3, 8, 21} {
		t.Run(fmt.Sprint("crash at step ", steps), func(t *testing.T) {
			f := newCorruptFleet(t)
			f.mustApply(t, &fsm.ResyncReplica{Replica: "r2"})
			f.standby.stepsUntilCrash = steps
			f.reconcileAllUntilStable()
			f.restartNode(f.standby)
			f.advanceOneSyncInterval()
			f.promoteReplica("r2")
			object, err := f.standby.pool.Stat(t.Context(), "r2")
			mustSucceed(t, err)
			for _, root := range []string{object.Root, (&observation{Object: &object}).findSnapshot("p1").Root} {
				if text, err := os.ReadFile(filepath.Join(root, "file")); string(text) != "one" {
					t.Errorf("%s holds %q, %v", root, text, err)
				}
			}
		})
	}
}

func TestCorruptStandbyKeepsItsDataWithoutASource(t *testing.T) {
	f := newCorruptFleet(t)
	f.mustApply(t, &fsm.ResyncReplica{Replica: "r2"})
	f.nodes["node-1"].isPartitioned = true
	f.advanceOneSyncInterval()
	f.expectCorrupt()
	if object, err := f.standby.pool.Stat(t.Context(), "r2"); err != nil || snapshotOrder(object, "p1") == 0 {
		t.Errorf("%+v, %v", object, err)
	}
}

func TestDescribeCorruption(t *testing.T) {
	differs := Drill{Content: Content{SHA256: [32]byte{1}}}
	for name, c := range map[string]struct {
		drill   drillRun
		result  Drill
		err     error
		corrupt bool
	}{
		"equal":                     {},
		"differs":                   {result: differs, corrupt: true},
		"lacks a socket":            {drill: drillRun{object: drivers.Object{LeftOut: "a socket"}}, result: differs},
		"checksum error":            {drill: drillRun{readErr: syscall.EIO}, err: syscall.EIO, corrupt: true},
		"no space for the clone":    {drill: drillRun{readErr: syscall.ENOSPC}, result: differs, err: syscall.ENOSPC},
		"active replica unreadable": {result: differs, err: syscall.EIO},
	} {
		if got := c.drill.describeCorruption(c.result, c.err); (got != "") != c.corrupt {
			t.Errorf("%s: finding %q", name, got)
		}
	}
}
