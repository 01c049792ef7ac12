package replica

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// listHookExporter counts Exports calls and can run a hook or fail during one.
type listHookExporter struct {
	*memoryExporter
	lists  int
	during func()
	err    error
}

func (l *listHookExporter) Exports(ctx context.Context) ([]drivers.ExportSpec, error) {
	l.lists++
	list, err := l.memoryExporter.Exports(ctx)
	if l.during != nil {
		l.during()
	}
	return list, errors.Join(err, l.err)
}

func newTestExportTable() (*exportTable, *listHookExporter, *time.Time) {
	now := time.Unix(0, 0)
	exporter := &listHookExporter{memoryExporter: &memoryExporter{
		do:    func(_ context.Context, _ string, change func() error) error { return change() },
		specs: make(map[drivers.ExportID]drivers.ExportSpec),
	}}
	return &exportTable{exporter: exporter, now: func() time.Time { return now }, maxAge: time.Minute}, exporter, &now
}

func newExportSpec(id cairn.ReplicaID) drivers.ExportSpec {
	return drivers.ExportSpec{ID: drivers.ExportID{Replica: id}, Share: "s"}
}

func expectExportCount(t *testing.T, s *exportTable, id cairn.ReplicaID, want int) {
	t.Helper()
	if list, err := s.replicaExports(t.Context(), id); err != nil || len(list) != want {
		t.Errorf("replicaExports(%s) = %+v, %v; want %d exports", id, list, err, want)
	}
}

func TestExportTableReloadsAfterMaxAge(t *testing.T) {
	s, exporter, now := newTestExportTable()
	exporter.specs[newExportSpec("a").ID] = newExportSpec("a")
	for _, id := range []cairn.ReplicaID{"a", "a", "b", "c"} {
		expectExportCount(t, s, id, map[cairn.ReplicaID]int{"a": 1}[id])
	}
	if exporter.lists != 1 {
		t.Errorf("%d lists, want one", exporter.lists)
	}
	delete(exporter.specs, newExportSpec("a").ID) // Remove the export without the table's knowledge.
	*now = now.Add(time.Minute)
	expectExportCount(t, s, "a", 0)
}

func TestExportTableKeepsChangesDuringReload(t *testing.T) {
	s, exporter, now := newTestExportTable()
	for _, id := range []cairn.ReplicaID{"goes", "stays"} {
		if _, err := s.export(t.Context(), newExportSpec(id)); err != nil {
			t.Fatal(err)
		}
	}
	expectExportCount(t, s, "goes", 1)
	exporter.during = func() {
		exporter.during = nil
		if err := s.unexport(t.Context(), newExportSpec("goes").ID); err != nil {
			t.Error(err)
		}
		if _, err := s.export(t.Context(), newExportSpec("comes")); err != nil {
			t.Error(err)
		}
		expectExportCount(t, s, "stays", 1) // A concurrent lookup must neither block nor list again.
	}
	*now = now.Add(time.Hour)
	lists := exporter.lists
	expectExportCount(t, s, "stays", 1)
	expectExportCount(t, s, "goes", 0)
	expectExportCount(t, s, "comes", 1)
	if exporter.lists != lists+1 {
		t.Errorf("%d lists, want one", exporter.lists-lists)
	}
}

func TestExportTableReloadsAfterError(t *testing.T) {
	s, exporter, _ := newTestExportTable()
	expectExportCount(t, s, "a", 0)
	exporter.do = func(_ context.Context, _ string, change func() error) error {
		return errors.Join(change(), cairn.ErrTimeout)
	}
	if _, err := s.export(t.Context(), newExportSpec("a")); err == nil {
		t.Fatal("no error")
	}
	exporter.err = cairn.ErrUnavailable
	for range 2 {
		if _, err := s.replicaExports(t.Context(), "a"); !errors.Is(err, cairn.ErrUnavailable) {
			t.Errorf("replicaExports() = %v, want cairn.ErrUnavailable while the exporter cannot list", err)
		}
	}
	exporter.err = nil
	expectExportCount(t, s, "a", 1)
	if err := s.unexport(t.Context(), newExportSpec("a").ID); err == nil {
		t.Fatal("no error")
	}
	expectExportCount(t, s, "a", 0)
}
