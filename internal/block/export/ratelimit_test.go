package export

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/nbd/client"
)

type leaseHolder struct{}

func (leaseHolder) Check(cairn.ReplicaID, uint64) error { return nil }

// TestRateLimitNeedsNoHelpFromTransport makes the calls of a transport that knows of no limit.
func TestRateLimitNeedsNoHelpFromTransport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Error(err)
			}
		}
		ctx, table := t.Context(), NewTable(Config{Guard: leaseHolder{}, Logger: slog.New(slog.DiscardHandler)})
		spec := drivers.ExportSpec{
			ID: drivers.ExportID{Replica: "r1"}, Share: "s1", Root: filepath.Join(t.TempDir(), "disk"), Size: 4096, Rate: cairn.Rate{Operations: 1},
		}
		if err := errors.Join(os.WriteFile(spec.Root, make([]byte, spec.Size), 0o600), table.Apply(ctx, spec)); err != nil {
			t.Fatal(err)
		}
		v, _ := table.lookup(spec.ID)
		if isStarted, _, _ := v.TryWrite(ctx, []byte{1}, 0); isStarted || v.TryRead([]byte{0}, 0) {
			t.Error("a fast path has bypassed the limit")
		}
		start := time.Now()
		expectElapsed := func(what string, want time.Duration) {
			t.Helper()
			if got := time.Since(start); got != want {
				t.Errorf("%s after %v, want %v", what, got, want)
			}
		}
		must(v.Read(ctx, client.Request{Command: client.Read, Length: 1}, []byte{0}))
		must(v.Change(ctx, client.Request{Command: client.Write, Length: 1}, []byte{1}))
		must(v.Change(ctx, client.Request{Command: client.Flush}, nil))
		const cost = 900 * time.Millisecond
		expectElapsed("two requests and a flush have ended", cost)

		var writes sync.WaitGroup
		for range 10 {
			writes.Go(func() { must(v.Change(ctx, client.Request{Command: client.Write, Length: 1}, []byte{1})) })
		}
		synctest.Wait()
		resume, err := table.Quiesce(ctx, spec.ID)
		must(err)
		resume()
		expectElapsed("a snapshot has ended", cost)

		spec.Rate = cairn.Rate{}
		must(table.Apply(ctx, spec))
		writes.Wait()
		expectElapsed("the writes have ended without the limit", cost)
		if isStarted, _, _ := v.TryWrite(ctx, []byte{1}, 0); !isStarted {
			t.Error("without a limit, a write takes no fast path")
		}
		must(table.Unexport(ctx, spec.ID))
	})
}
