package replica

import (
	"bytes"
	"errors"
	"os"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// A restore writes to Root without the pool's write hook.
func TestDirectWritesKeepDigestOfLayeredSnapshot(t *testing.T) {
	ctx := t.Context()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	pool, err := dir.Open(ctx, dir.Config{Path: t.TempDir(), PoolID: "node/pool"})
	check(err)
	defer pool.Close()
	object, err := pool.Create(ctx, drivers.CreateSpec{ID: "v", Epoch: 1, Size: 8 << 20, Format: cairn.FormatBlock})
	check(err)
	write := func(value byte, at int64) {
		disk, err := os.OpenFile(object.Root, os.O_WRONLY, 0)
		check(err)
		_, err = disk.WriteAt(bytes.Repeat([]byte{value}, 200_000), at)
		check(errors.Join(err, disk.Close()))
	}
	write(1, 1000)
	write(2, 5<<20+5000)
	want, err := digestContent(ctx, object.Root, portableDigest)
	check(err)
	snapshot, err := pool.CaptureSnapshot(ctx, drivers.CaptureSpec{
		SnapshotRequest: drivers.SnapshotRequest{Replica: "v", Epoch: 1, Snapshot: "s"}, Exclusive: true,
		Pause: func() (func() error, error) { return func() error { return nil }, nil },
	})
	check(err)
	check(volume.PrepareWrites(ctx, pool, object))
	write(3, 100_000)
	if got, err := digestSnapshot(ctx, pool, object, snapshot, portableDigest); err != nil || got != want {
		t.Errorf("digest of the snapshot: %v, %v; want %v", got, err, want)
	}
}
