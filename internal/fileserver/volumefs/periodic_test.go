package volumefs_test

import (
	"bytes"
	"errors"
	"os"
	"testing"
	"time"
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
