package nbd

import (
	"context"

	"github.com/cairn-storage/cairn/internal/block/export"
	"testing"
	"testing/synctest"
	"time"
)

// TestSuspendKeepsConnections switches a volume to a primary and back. Requests must wait in
// between, also on a connection that is opened meanwhile.
func TestSuspendKeepsConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, primary := newFixture(t, nil), &recordingPrimary{}
		f.mustExport()
		early := f.mustConnect(writer)
		f.must(early.write(0, "old."))
		f.must(f.e.Suspend(t.Context(), f.spec.ID))
		if specs, _ := f.e.Exports(t.Context()); len(specs) != 1 || specs[0].Root != "" {
			t.Errorf("exports: %+v, want one without a root", specs)
		}
		written := make(chan error, 2)
		for _, host := range []*client{early, f.mustConnect(writer)} {
			go func() { written <- host.write(0, "new.") }()
		}
		if synctest.Wait(); len(written) > 0 {
			t.Fatalf("a write to a suspended volume returns %v", <-written)
		}
		f.spec.Primary = primary
		f.mustExport()
		f.must(<-written)
		f.must(<-written)
		f.checkOnDisk(0, "old.")

		f.must(f.e.Suspend(t.Context(), f.spec.ID))
		f.spec.Primary = nil
		f.mustExport()
		f.must(early.write(0, "back"))
		f.checkOnDisk(0, "back")
		if want := "write new. at 0; write new. at 0; flush; flush"; primary.recorded() != want {
			t.Errorf("the primary got %q, want %q", primary.recorded(), want)
		}
	})
}

func TestSuspendDisconnectsOnlyStalledClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, nil)
		f.mustExport()
		stalled, idle := f.mustConnect(writer), f.mustConnect(writer)
		f.must(stalled.sendRequest(cmdWrite, 0, 0, 4, "ha"))
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), export.MaxSuspendWait+time.Second)
		defer cancel()
		f.must(f.e.Suspend(ctx, f.spec.ID))
		f.mustExport()
		f.checkDisconnected("the stalled client", stalled)
		f.must(idle.write(0, "data"))
	})
}
