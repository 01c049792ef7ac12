package replica

import (
	"context"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// TestRead reads a share as of one moment while clients write. Its snapshot is there for as long, and one that a crash has left goes.
func TestRead(t *testing.T) {
	f := newFixture(t)
	f.create("a")
	f.must(t, allow("a", "", cairn.AccessRW))
	f.settle("a")
	f.put("a", "file", "before")
	var one sync.Mutex // as the runtime has it for each actor
	var passes sync.WaitGroup
	pass := func() {
		one.Lock()
		defer one.Unlock()
		if err := f.pass("a"); err != nil {
			t.Error(err)
		}
	}
	visitor := &Visitor{Actor: f.actor, Wake: func(actors.Key) { passes.Go(pass) }}
	err := visitor.Read(t.Context(), "r-a", func(frozen Frozen) error {
		f.put("a", "file", "after")
		pass()
		text, err := os.ReadFile(filepath.Join(frozen.Root, "file"))
		if string(text) != "before" || frozen.Size != 64*mib {
			t.Errorf("read %q of %d bytes, %v", text, frozen.Size, err)
		}
		if there := objects(t, f.pool); strings.Count(there, frozenPrefix) != 1 {
			t.Errorf("meanwhile the pool has %s", there)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	passes.Wait()
	f.wantFile(f.url("a", "file"), "after")
	if there := objects(t, f.pool); strings.Contains(there, frozenPrefix) || len(f.actor.taken) > 0 || len(f.actor.holds) > 0 {
		t.Errorf("left on the pool: %s; in memory: %v, %v", there, f.actor.taken, f.actor.holds)
	}
	if _, err := f.pool.CreateSnapshot(t.Context(), "r-a", f.row("a").Epoch, frozenPrefix+"left"); err != nil {
		t.Fatal(err)
	}
	f.restart()
	f.settle("a")
	if there := objects(t, f.pool); strings.Contains(there, frozenPrefix) {
		t.Errorf("after a crash: %s", there)
	}
	if err := visitor.Read(t.Context(), "r-b", nil); !errors.Is(err, cairn.ErrStale) {
		t.Errorf("of a replica that is not here: %v", err)
	}
}

// TestFill writes past the exporter, which then has to know how much there is.
func TestFill(t *testing.T) {
	f := newFixture(t)
	f.create("a")
	f.must(t, allow("a", "", cairn.AccessRW))
	f.settle("a")
	visitor := &Visitor{Actor: f.actor, Wake: func(actors.Key) { f.settle("a") }}
	err := visitor.Fill(t.Context(), "r-a", func(object drivers.Object) error {
		file := filepath.Join(object.Root, "large")
		return errors.Join(os.WriteFile(file, nil, 0o600), os.Truncate(file, object.Size-1))
	})
	if err != nil {
		t.Fatal(err)
	}
	if status, text := f.http(http.MethodPut, f.url("a", "more"), "two"); status != http.StatusInsufficientStorage {
		t.Errorf("beyond the size of the share: %d %s", status, text)
	}
	if err := visitor.Fill(t.Context(), "r-a", func(drivers.Object) error { return cairn.ErrNoSpace }); !errors.Is(err, cairn.ErrNoSpace) {
		t.Errorf("what does not fit: %v", err)
	}
}

// TestDeleteStopsRestore: the object is deleted only after its writer has stopped.
func TestDeleteStopsRestore(t *testing.T) {
	f := newFixture(t)
	f.create("a")
	f.settle("a")
	visitor, passed := &Visitor{Actor: f.actor, Wake: func(actors.Key) {}}, make(chan error)
	err := visitor.RestoreInto(t.Context(), "r-a", func(ctx context.Context, object drivers.Object) error {
		f.must(t, &fsm.DeleteShare{ID: "s-a"})
		go func() { passed <- f.pass("a") }()
		<-ctx.Done()
		return errors.Join(ctx.Err(), os.MkdirAll(filepath.Join(object.Root, "late"), 0o700))
	})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("the restore returned %v", err)
	}
	ok(t, <-passed)
	if _, err := os.Stat(filepath.Join(f.path, "r-a")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the object is still there: %v", err)
	}
}
