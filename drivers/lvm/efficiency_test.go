package lvm_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/lvm"
)

// A node that starts with many volumes stats them concurrently. That must take at most two runs of
// lvs, not one per volume.
func TestConcurrentStatsShareLVSRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFixture(t)
		const count = 30
		for i := range count {
			_, err := l.p.Create(t.Context(), drivers.CreateSpec{ID: cairn.ReplicaID(fmt.Sprintf("v%d", i)), Epoch: 1, Size: 1 << 20, Format: cairn.FormatBlock})
			must(t, err)
		}
		recorder := &recordingRunner{Runner: l.m.Runner}
		m := l.m
		m.Runner = recorder
		p, err := lvm.Open(t.Context(), storage{m}.poolConfig(nil))
		must(t, err)
		recorder.ran = nil
		if all, err := p.List(t.Context()); err != nil || len(all) != count+1 || len(recorder.ran) != 1 {
			t.Errorf("List: %d volumes, %v, with %d commands; want 1", len(all), err, len(recorder.ran))
		}
		recorder.ran = nil
		release := l.sim.Hang()
		var wg sync.WaitGroup
		for i := range count {
			wg.Go(func() {
				if _, err := p.Stat(t.Context(), cairn.ReplicaID(fmt.Sprintf("v%d", i))); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		release()
		wg.Wait()
		// One run of lvs is also fine: the first run may have served all Stat calls.
		if len(recorder.ran) > 2 {
			t.Errorf("%d concurrent Stat calls ran %d commands: %v; want 2 at most", count, len(recorder.ran), recorder.ran)
		}
	})
}

// The size of a stream depends on the data written, not on the size of the volume.
func TestStreamContainsOnlyChanges(t *testing.T) {
	l := newFixture(t)
	object, err := l.p.Create(t.Context(), drivers.CreateSpec{ID: "v1", Epoch: 1, Size: 10 * gib, Format: cairn.FormatBlock})
	must(t, err)
	write := func(at, size int64) {
		t.Helper()
		f, err := os.OpenFile(object.Root, os.O_RDWR, 0)
		must(t, err)
		_, err = f.WriteAt(bytes.Repeat([]byte{byte(at>>20) + 1}, int(size)), at)
		must(t, errors.Join(err, f.Close()))
	}
	const written, changed, overhead = 8 << 20, 1 << 20, 4 << 10
	write(3*gib, written)
	for _, step := range []struct {
		snap, base cairn.SnapshotID
		maxSize    int
	}{{"s1", "", written + overhead}, {"s2", "s1", changed + overhead}, {"s3", "s2", overhead}} {
		_, err := l.p.CreateSnapshot(t.Context(), "v1", 1, step.snap)
		must(t, err)
		var stream bytes.Buffer
		must(t, l.p.Send(t.Context(), "v1", drivers.SendSpec{Snapshot: step.snap, Base: step.base}, &stream))
		if stream.Len() > step.maxSize {
			t.Errorf("%s from %q takes %d bytes; want %d at most", step.snap, step.base, stream.Len(), step.maxSize)
		}
		if step.base == "" {
			write(9*gib, changed)
		}
	}
	if data, err := l.p.MapSnapshot(t.Context(), "v1", "s1"); len(data) != 1 || data[0] != (drivers.Range{Start: 3 * gib, End: 3*gib + written}) {
		t.Errorf("MapSnapshot() = %v, %v; want only the first write", data, err)
	}
}
