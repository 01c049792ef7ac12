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

// newCorruptFleet has a standby whose snapshots are damaged, and a drill that found it.
func newCorruptFleet(t *testing.T) *drillFleet {
	f := newDrillFleet(t)
	f.must(t, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "p1", Share: fleetShare, Name: "p1"}})
	f.wait()
	object, err := f.standby.pool.Stat(t.Context(), "r2")
	ok(t, err)
	for _, snap := range object.Snapshots {
		ok(t, os.WriteFile(filepath.Join(snap.Root, "file"), []byte("rot"), 0o600))
	}
	_, err = f.driller().Drill(t.Context(), "r2")
	ok(t, err)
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
	f.put("later", "three")
	f.restart(f.standby)
	f.wait()
	f.expectCorrupt()
	index := f.View().Index()
	f.wait()
	if f.View().Index() != index {
		t.Error("the standby keeps reporting")
	}
	result, err := f.Apply(t.Context(), fsm.Meta{At: 1}, &fsm.PromoteShare{Share: fleetShare, Replica: "r2", Task: "t"})
	if err != nil || !errors.Is(result.Err, cairn.ErrPrecondition) {
		t.Errorf("promotion: %v, %v", err, result.Err)
	}
	f.must(t, &fsm.RemoveReplica{Replica: "r2"})
	f.settle()
	if row := f.View().Replica("r2"); row != nil {
		t.Errorf("the standby cannot be removed: %+v", row)
	}
}

// The standby's process dies at a different step of the repair in each case.
func TestCorruptStandbyIsCopiedAgain(t *testing.T) {
	for _, steps := range []int{0, 1, 3, 8, 21} {
		t.Run(fmt.Sprint("dies at step ", steps), func(t *testing.T) {
			f := newCorruptFleet(t)
			f.must(t, &fsm.ResyncReplica{Replica: "r2"})
			f.standby.steps = steps
			f.settle()
			f.restart(f.standby)
			f.wait()
			f.promote("r2")
			object, err := f.standby.pool.Stat(t.Context(), "r2")
			ok(t, err)
			for _, root := range []string{object.Root, (&Have{Object: &object}).snapshot("p1").Root} {
				if text, err := os.ReadFile(filepath.Join(root, "file")); string(text) != "one" {
					t.Errorf("%s holds %q, %v", root, text, err)
				}
			}
		})
	}
}

func TestCorruptStandbyKeepsItsDataWithoutASource(t *testing.T) {
	f := newCorruptFleet(t)
	f.must(t, &fsm.ResyncReplica{Replica: "r2"})
	f.nodes["node-1"].cut = true
	f.wait()
	f.expectCorrupt()
	if object, err := f.standby.pool.Stat(t.Context(), "r2"); err != nil || orderOf(object, "p1") == 0 {
		t.Errorf("%+v, %v", object, err)
	}
}

func TestDrillFinding(t *testing.T) {
	differs := Drill{Content: Content{SHA256: [32]byte{1}}}
	for name, c := range map[string]struct {
		drill   drill
		result  Drill
		err     error
		corrupt bool
	}{
		"equal":                     {},
		"differs":                   {result: differs, corrupt: true},
		"lacks a socket":            {drill: drill{object: drivers.Object{LeftOut: "a socket"}}, result: differs},
		"checksum error":            {drill: drill{readErr: syscall.EIO}, err: syscall.EIO, corrupt: true},
		"no space for the clone":    {drill: drill{readErr: syscall.ENOSPC}, result: differs, err: syscall.ENOSPC},
		"active replica unreadable": {result: differs, err: syscall.EIO},
	} {
		if got := c.drill.finding(c.result, c.err); (got != "") != c.corrupt {
			t.Errorf("%s: finding %q", name, got)
		}
	}
}
