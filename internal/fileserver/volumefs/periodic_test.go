package volumefs_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers"
)

// isDurable reports whether a disk would still have the text after a power failure.
func (d *disk) isDurable(text string) bool {
	for _, data := range d.afterPowerFailure().current {
		if bytes.Contains(data, []byte(text)) {
			return true
		}
	}
	return false
}

func TestNativeDeferredChangesBecomeDurable(t *testing.T) {
	f, d := newFixture(t), newDisk(nil)
	spec := newSpec(d)
	spec.DefersSyncs = true
	root := f.export(spec)
	expectAfterPowerFailure := func(name, want string) {
		t.Helper()
		next := newSpec(d.afterPowerFailure())
		f.expectFile(f.export(next)+name, want)
		f.must(f.Unexport(t.Context(), next.ID))
	}

	file, err := os.Create(root + "/file")
	f.must(err)
	_, err = file.WriteString("flushed")
	f.must(errors.Join(err, file.Sync()))
	expectAfterPowerFailure("/file", "flushed")

	// The kernel's own writeback would take 30 s.
	_, err = file.WriteAt([]byte("overwritten"), 0)
	f.must(errors.Join(err, file.Close()))
	for tick, limit := time.Tick(50*time.Millisecond), time.After(20*time.Second); !d.isDurable("overwritten"); {
		select {
		case <-tick:
		case <-limit:
			t.Fatal("a write without a flush does not become durable")
		}
	}

	// The stronger promise covers what was written before it.
	f.must(os.WriteFile(root+"/last", []byte("deferred"), 0o644))
	spec.DefersSyncs = false
	root = f.export(spec)
	expectAfterPowerFailure("/last", "deferred")
	f.must(os.Rename(root+"/last", root+"/renamed"))
	expectAfterPowerFailure("/renamed", "deferred")
}

// TestNativeUnmountWaitsForDeferredChanges stalls the disk for longer than an unmount alone would
// wait, so that the periodic sync cannot save the file either.
func TestNativeUnmountWaitsForDeferredChanges(t *testing.T) {
	for name, unmount := range map[string]func(*fixture, drivers.ExportID) error{
		"unexport": func(f *fixture, id drivers.ExportID) error { return f.Unexport(f.Context(), id) },
		"shutdown": func(f *fixture, _ drivers.ExportID) error { return f.mounter.Close(func() error { return nil }) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f, d := newFixture(t), newDisk(nil)
			spec := newSpec(d)
			spec.DefersSyncs = true
			file, err := os.Create(f.export(spec) + "/file")
			f.must(err)
			f.must(file.Sync())
			stall, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			f.must(d.use(func() { d.beforeWrite = func(int64) { <-stall.Done() } }))
			_, err = file.WriteString("deferred")
			f.must(errors.Join(err, file.Close(), unmount(f, spec.ID)))

			next := newFixture(t)
			next.expectFile(next.export(newSpec(d.afterPowerFailure()))+"/file", "deferred")
		})
	}
}
