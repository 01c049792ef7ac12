package replica

import (
	"context"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// openerPool is a pool whose snapshots are readable only while they are open.
type openerPool struct {
	faultyPool
	open map[cairn.SnapshotID]bool
}

func (p openerPool) OpenSnapshot(_ context.Context, _ cairn.ReplicaID, snap cairn.SnapshotID) error {
	p.open[snap] = true
	return nil
}

func (p openerPool) CloseSnapshot(_ context.Context, _ cairn.ReplicaID, snap cairn.SnapshotID) error {
	delete(p.open, snap)
	return nil
}

// openCheckingExporter fails the test if a snapshot is exported or unexported while it is closed.
type openCheckingExporter struct {
	faultyExporter
	t    *testing.T
	open map[cairn.SnapshotID]bool
}

func (w openCheckingExporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	w.expectOpen("exported", spec.ID)
	return w.faultyExporter.Export(ctx, spec)
}

func (w openCheckingExporter) Unexport(ctx context.Context, id drivers.ExportID) error {
	w.expectOpen("withdrawn", id)
	return w.faultyExporter.Unexport(ctx, id)
}

func (w openCheckingExporter) expectOpen(what string, id drivers.ExportID) {
	if id.Snapshot != "" && !w.open[id.Snapshot] {
		w.t.Errorf("snapshot %s is %s while it is closed", id.Snapshot, what)
	}
}

func TestSnapshotIsOpenWhileItIsServed(t *testing.T) {
	f := newFixture(t)
	open := map[cairn.SnapshotID]bool{}
	f.cfg.Pools = map[cairn.PoolID]drivers.Pool{poolOne: openerPool{faultyPool{f.pool, f.faults}, open}}
	f.cfg.Exporters = map[cairn.Protocol]drivers.Exporter{cairn.ProtocolWebDAV: openCheckingExporter{faultyExporter{f.exporter, f.faults}, t, open}}
	f.actor = New(f.cfg)
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	f.mustApply(t, newSnapshotCommand("a", "snap1"))
	f.reconcileShareUntilStable("a")
	if open["snap1"] {
		t.Error("a snapshot without access rules is open")
	}
	f.mustApply(t, newAllowCommand("a", "snap1", cairn.AccessRO))
	f.reconcileShareUntilStable("a")
	if !open["snap1"] {
		t.Error("a snapshot that is served is closed")
	}
	f.mustApply(t, &fsm.DenyAccess{Rule: "rule-asnap1"})
	f.reconcileShareUntilStable("a")
	if open["snap1"] {
		t.Error("a snapshot that is not served any more is open")
	}
}
