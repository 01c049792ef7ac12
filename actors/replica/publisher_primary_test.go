package replica

import (
	"errors"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

func TestExporterThatIgnoresPrimariesGetsNone(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto)
	actor, view := f.nodes["node-1"].actor, f.testState.View()
	spec := drivers.ExportSpec{ID: drivers.ExportID{Replica: "r1"}, Primary: &mirror.Primary{}}
	err := newPublisher(actor.newReconcileSubject(view, view.Replica("r1"))).applyExportStep(t.Context(), Step{Op: OpExport, Export: spec})
	if !errors.Is(err, cairn.ErrNotSupported) {
		t.Errorf("export: %v", err)
	}
}

func TestFencerLeavesSynchronousVolumeWritable(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto)
	f.advanceOneSyncInterval()
	m := f.nodes["node-1"]
	table := m.actor.exportTables()[cairn.ProtocolWebDAV]
	spec := table.writableExports(t.Context())[0]
	spec.Primary = &mirror.Primary{}
	(&Fencer{Actor: m.actor, Wake: func(actors.Key) {}, fenced: map[cairn.ReplicaID]uint64{}}).fenceExport(t.Context(), table, spec, cairn.ErrStale)
	if len(m.exporter.specs) != 0 || m.disk.objects["r1"].Sealed {
		t.Errorf("%d exports, sealed %t", len(m.exporter.specs), m.disk.objects["r1"].Sealed)
	}
}
