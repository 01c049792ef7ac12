package replica

import (
	"context"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// TestReadUsesTemporarySnapshot reads a share at one point in time while a client writes. The
// snapshot must exist only during the read, and one left by a crash must be deleted.
func TestReadUsesTemporarySnapshot(t *testing.T) {
	f := newFixture(t)
	f.requestShare("a")
	f.mustApply(t, newAllowCommand("a", "", cairn.AccessRW))
	f.reconcileShareUntilStable("a")
	f.putFile("a", "file", "before")
	var one sync.Mutex // Serializes passes, as the runtime does.
	var passes sync.WaitGroup
	pass := func() {
		one.Lock()
		defer one.Unlock()
		if err := f.reconcileOnce("a"); err != nil {
			t.Error(err)
		}
	}
	locker := &Locker{Actor: f.actor, Wake: func(actors.Key) { passes.Go(pass) }}
	err := locker.Read(t.Context(), "r-a", func(frozen TempSnapshot) error {
		f.putFile("a", "file", "after")
		pass()
		text, err := os.ReadFile(filepath.Join(frozen.Root, "file"))
		if string(text) != "before" || frozen.Size != 64*mib {
			t.Errorf("read %q of %d bytes, %v", text, frozen.Size, err)
		}
		if there := describeObjects(t, f.pool); strings.Count(there, tempSnapshotPrefix) != 1 {
			t.Errorf("objects during the read = %s, want one temporary snapshot", there)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	passes.Wait()
	f.expectFile(f.fileURL("a", "file"), "after")
	if there := describeObjects(t, f.pool); strings.Contains(there, tempSnapshotPrefix) || len(f.actor.snapshotTimes) > 0 || len(f.actor.pins) > 0 {
		t.Errorf("left on the pool: %s; in memory: %v, %v", there, f.actor.snapshotTimes, f.actor.pins)
	}
	if _, err := f.pool.CreateSnapshot(t.Context(), "r-a", f.replicaRow("a").Epoch, tempSnapshotPrefix+"left"); err != nil {
		t.Fatal(err)
	}
	f.restartProcess()
	f.reconcileShareUntilStable("a")
	if there := describeObjects(t, f.pool); strings.Contains(there, tempSnapshotPrefix) {
		t.Errorf("objects after a crash = %s, want no temporary snapshot", there)
	}
	if err := locker.Read(t.Context(), "r-b", nil); !errors.Is(err, cairn.ErrStale) {
		t.Errorf("Read(unknown replica) = %v, want cairn.ErrStale", err)
	}
}

// TestWriteDirectlyUpdatesExporterUsage checks that the exporter counts data that was written
// without going through it.
func TestWriteDirectlyUpdatesExporterUsage(t *testing.T) {
	f := newFixture(t)
	f.requestShare("a")
	f.mustApply(t, newAllowCommand("a", "", cairn.AccessRW))
	f.reconcileShareUntilStable("a")
	locker := &Locker{Actor: f.actor, Wake: func(actors.Key) { f.reconcileShareUntilStable("a") }}
	err := locker.WriteDirectly(t.Context(), "r-a", func(object drivers.Object) error {
		file := filepath.Join(object.Root, "large")
		return errors.Join(os.WriteFile(file, nil, 0o600), os.Truncate(file, object.Size-1))
	})
	if err != nil {
		t.Fatal(err)
	}
	if status, text := f.doHTTP(http.MethodPut, f.fileURL("a", "more"), "two"); status != http.StatusInsufficientStorage {
		t.Errorf("PUT beyond the share's size = %d %s, want 507", status, text)
	}
	if err := locker.WriteDirectly(t.Context(), "r-a", func(drivers.Object) error { return cairn.ErrNoSpace }); !errors.Is(err, cairn.ErrNoSpace) {
		t.Errorf("WriteDirectly() = %v, want cairn.ErrNoSpace", err)
	}
}

// electingViewer fails the next read if isElecting is set.
type electingViewer struct {
	Viewer
	isElecting atomic.Bool
}

func (v *electingViewer) ReadView(ctx context.Context) (*fsm.View, error) {
	if v.isElecting.Swap(false) {
		return nil, cairn.ErrUnavailable
	}
	return v.Viewer.ReadView(ctx)
}

// A restore may have run for hours, so a lost quorum must not discard it.
func TestWriteDirectlyWaitsForQuorum(t *testing.T) {
	f := newFixture(t)
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	viewer := &electingViewer{Viewer: f.actor.cfg.Viewer}
	f.actor.cfg.Viewer = viewer
	locker := &Locker{Actor: f.actor, Wake: func(actors.Key) {}}
	err := locker.WriteDirectly(t.Context(), "r-a", func(drivers.Object) error {
		viewer.isElecting.Store(true)
		return nil
	})
	if err != nil || viewer.isElecting.Load() {
		t.Errorf("WriteDirectly() = %v; it has read the state afterwards: %t", err, !viewer.isElecting.Load())
	}
}

// TestDeleteStopsRestore checks that an object is deleted only after the restore that writes to it
// has stopped.
func TestDeleteStopsRestore(t *testing.T) {
	f := newFixture(t)
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	locker, passed := &Locker{Actor: f.actor, Wake: func(actors.Key) {}}, make(chan error)
	err := locker.RestoreInto(t.Context(), "r-a", func(ctx context.Context, object drivers.Object) error {
		f.mustApply(t, &fsm.DeleteShare{ID: "s-a"})
		go func() { passed <- f.reconcileOnce("a") }()
		<-ctx.Done()
		return errors.Join(ctx.Err(), os.MkdirAll(filepath.Join(object.Root, "late"), 0o700))
	})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("the restore returned %v", err)
	}
	mustSucceed(t, <-passed)
	if _, err := os.Stat(filepath.Join(f.path, "r-a")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the object is still there: %v", err)
	}
}
