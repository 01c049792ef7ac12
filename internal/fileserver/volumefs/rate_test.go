package volumefs_test

import (
	"errors"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
)

// TestNativeRateLimit has a limit at which no client's write ever ends, so it needs no clock.
func TestNativeRateLimit(t *testing.T) {
	f, d := newFixture(t), newDisk(nil)
	spec := newSpec(d)
	spec.Rate = cairn.Rate{Bytes: 1}
	root := f.export(spec)
	expectReleaseBy := func(text string, release func()) {
		t.Helper()
		done := make(chan error, 1)
		go func() {
			file, err := os.Create(root + "/" + text)
			if err == nil {
				_, _ = file.WriteString(text + " is written")
				err = file.Sync()
				_ = file.Close()
			}
			done <- err
		}()
		limiter, poll := f.server.exports[spec.ID].Throttle, time.Tick(10*time.Millisecond)
		for ; !limiter.HasWaiters(); <-poll {
			if len(done) > 0 {
				t.Fatalf("%s: the write was not limited: %v", text, <-done)
			}
		}
		for ; len(done) == 0; <-poll { // Each call may release only one step of the client.
			release()
		}
		if f.must(<-done); !d.isDurable(text + " is written") {
			t.Errorf("%s: the write is not durable", text)
		}
	}
	expectReleaseBy("snapshot", func() { f.must(f.mounter.Sync(t.Context(), spec.ID.Replica)) })
	expectReleaseBy("raise", func() {
		spec.Rate.Bytes = 1 << 30
		if f.export(spec) != root {
			t.Fatal("a new limit has mounted the share again")
		}
	})

	spec.Rate.Bytes = 1
	f.export(spec)
	file, err := os.OpenFile(root+"/raise", os.O_WRONLY, 0)
	f.must(err)
	_, err = file.WriteAt([]byte("cached until the unmount"), 1<<20)
	f.must(err)
	f.must(file.Close())
	if f.must(f.Unexport(t.Context(), spec.ID)); !d.isDurable("cached until the unmount") {
		t.Error("the unmount has given up a cached write")
	}
}

func TestNativeLimitNeedsOwnNFSServer(t *testing.T) {
	f, spec := newFixture(t), newSpec(newDisk(nil))
	spec.Rate, spec.Address = cairn.Rate{Operations: 100}, netip.Prefix{}
	if _, err := f.Export(t.Context(), spec); !errors.Is(err, cairn.ErrPrecondition) {
		t.Errorf("Export() = %v, want cairn.ErrPrecondition", err)
	}
}
