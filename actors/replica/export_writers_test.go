package replica

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// acceptingExporter accepts every export.
type acceptingExporter struct{ drivers.Exporter }

func (acceptingExporter) Export(context.Context, drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	return nil, nil
}

func (acceptingExporter) Unexport(context.Context, drivers.ExportID) error { return nil }

func TestWithdrawalWaitsForWriters(t *testing.T) {
	id := drivers.ExportID{Replica: "r"}
	for name, test := range map[string]struct {
		next      *drivers.ExportSpec // nil unexports
		isStopped bool
	}{
		"unexport":  {nil, true},
		"read-only": {&drivers.ExportSpec{ID: id, ReadOnly: true}, true},
		"new epoch": {&drivers.ExportSpec{ID: id, Epoch: 1}, true},
		"new rules": {&drivers.ExportSpec{ID: id, Rules: make([]cairn.AccessRule, 1)}, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a, table := &Actor{}, &exportTable{exporter: acceptingExporter{}}
				a.tables.Store(&map[cairn.Protocol]*exportTable{cairn.ProtocolSMB: table})
				if _, err := table.export(t.Context(), drivers.ExportSpec{ID: id}); err != nil {
					t.Fatal(err)
				}
				finish, written, changed := make(chan struct{}), make(chan error), make(chan error, 1)
				go func() {
					written <- a.WriteExport(t.Context(), cairn.ProtocolSMB, "r", func(context.Context, drivers.ExportSpec) error { <-finish; return nil })
				}()
				synctest.Wait()
				go func() {
					if test.next == nil {
						changed <- table.unexport(t.Context(), id)
						return
					}
					_, err := table.export(t.Context(), *test.next)
					changed <- err
				}()
				synctest.Wait()
				hasWaited := len(changed) == 0
				close(finish)
				if err := errors.Join(<-written, <-changed); hasWaited != test.isStopped || errors.Is(err, errWithdrawn) != test.isStopped {
					t.Errorf("waited: %t; error: %v", hasWaited, err)
				}
			})
		})
	}
}
