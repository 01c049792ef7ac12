package replica

import (
	"context"
	"errors"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// listingExporter records its exports, and calls during in the middle of each Export.
type listingExporter struct {
	drivers.Exporter
	specs  []drivers.ExportSpec
	during func()
}

func (e *listingExporter) Export(_ context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	e.during()
	e.specs = append(e.specs, spec)
	return nil, nil
}

func (e *listingExporter) Exports(context.Context) ([]drivers.ExportSpec, error) { return e.specs, nil }

func TestOnlyAnIdleExporterIsRetired(t *testing.T) {
	a, exporter, spec := New(Config{}), &listingExporter{}, drivers.ExportSpec{ID: drivers.ExportID{Replica: "a"}}
	retire := func(when string, want error) {
		t.Helper()
		if err := a.RetireExporter(t.Context(), cairn.ProtocolSMB); !errors.Is(err, want) {
			t.Fatalf("%s: got %v, want %v", when, err, want)
		}
	}
	exporter.during = func() { retire("during an export", cairn.ErrInUse) }
	a.SetExporter(cairn.ProtocolSMB, exporter)
	table := a.exportTables()[cairn.ProtocolSMB]
	if _, err := table.export(t.Context(), spec); err != nil {
		t.Fatal(err)
	}
	retire("with an export", cairn.ErrInUse)
	exporter.specs = nil
	retire("without exports", nil)
	if _, err := table.export(t.Context(), spec); !errors.Is(err, cairn.ErrUnavailable) || a.exporter(cairn.ProtocolSMB) != nil {
		t.Errorf("a retired exporter is still used: %v", err)
	}
}
