package ganesha_test

import (
	"testing"

	"github.com/cairn-storage/cairn/drivers"
)

func TestNativeDelayedStartServesAllExportsTogether(t *testing.T) {
	n := newNativeFixture(t)
	start := n.e.DelayStart()
	n.spec.Name = "docs"
	snapshot, fenced := n.spec, n.spec
	snapshot.ID.Snapshot, snapshot.ReadOnly, snapshot.Name = snapshotID, true, ""
	fenced.ID, fenced.Share, fenced.Name = drivers.ExportID{Replica: "0198c000-0000-7000-8000-0000000000a2"}, "0198c000-0000-7000-8000-0000000000b2", ""
	locations, err := n.e.Export(n.ctx, n.spec)
	n.requireNoError(err)
	locations = append(locations, n.mustExport(snapshot))
	fencedAt := n.mustExport(fenced)
	n.requireNoError(n.e.Fence(n.ctx, fenced.ID.Replica, fenced.Epoch+1))
	if list := n.listExports(); n.e.PID() != 0 || len(locations) != 3 || len(list) != 2 || list[0].Rules == nil || list[1].Rules == nil {
		t.Fatalf("process %d, locations %v, exports %v; want no process, 3 locations and 2 exports with rules", n.e.PID(), locations, list)
	}
	start(n.ctx)
	for _, at := range locations {
		n.expectFileContent(at, "hello", "world")
	}
	n.expectReadError(fencedAt, "NFS4ERR_NOENT")
}

func TestNativeDelayedStartRevealsFailure(t *testing.T) {
	n := newNativeFixture(t)
	n.requireNoError(n.e.Close())
	n.config.Binary = "false"
	n.openExporter()
	start := n.e.DelayStart()
	n.mustExport(n.spec)
	start(n.ctx)
	if _, err := n.e.Export(n.ctx, n.spec); err == nil || n.listExports()[0].Rules != nil {
		t.Errorf("got error %v and exports %v; want an error, and an export without rules", err, n.listExports())
	}
}
