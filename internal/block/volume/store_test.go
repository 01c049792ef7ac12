package volume

import (
	"bytes"
	"errors"
	"log/slog"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/lvmsim"
	"github.com/cairn-storage/cairn/drivers/sim"
	"github.com/cairn-storage/cairn/drivers/zfs"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

const (
	testPool     = "0198c000-0000-7000-8000-000000000001/data"
	testReplica  = "0198c000-0000-7000-8000-0000000000a1"
	testSnapshot = "0198c000-0000-7000-8000-0000000000b1"
	mib          = 1 << 20
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// TestStore checks what package mirror requires of a replica beyond block.Device.
func TestStore(t *testing.T) {
	logger := slog.New(slog.DiscardHandler)
	for name, open := range map[string]func(t *testing.T) (Pool, error){
		"dir": func(t *testing.T) (Pool, error) {
			return dir.Open(t.Context(), dir.Config{Path: t.TempDir(), PoolID: testPool, Logger: logger})
		},
		"simulated zfs": func(t *testing.T) (Pool, error) {
			tools, err := sim.NewZFS(t.TempDir(), sim.Pool{Name: "tank", Size: 1 << 30})
			must(t, err)
			return zfs.Open(t.Context(), zfs.Config{Dataset: "tank/cairn", PoolID: testPool, Logger: logger, Runner: tools})
		},
		"simulated lvm": func(t *testing.T) (Pool, error) {
			disks := []string{"/dev/sdb"}
			tools, err := lvmsim.New(t.TempDir(), lvmsim.Group{Name: "data", Disks: disks, Size: 2 << 30, Pool: "pool", PoolSize: 1 << 30})
			must(t, err)
			return lvm.Open(t.Context(), lvm.Config{Group: "data", ThinPool: "pool", Disks: disks, PoolID: testPool, Logger: logger, Runner: tools})
		},
	} {
		t.Run(name, func(t *testing.T) {
			pool, err := open(t)
			must(t, err)
			t.Run("extension", func(t *testing.T) { testExtension(t, pool) })
			t.Run("metadata", func(t *testing.T) { testMetadata(t, pool) })
		})
	}
}

func testExtension(t *testing.T, pool Pool) {
	t.Helper()
	ctx := t.Context()
	_, err := pool.Create(ctx, drivers.CreateSpec{ID: testReplica, Epoch: 3, Size: 4 * mib, Format: cairn.FormatBlock, Exclusive: true})
	must(t, err)
	var changed []cairn.SnapshotID
	store, err := OpenStore(ctx, Config{Pool: pool, Replica: testReplica, Writers: make(chan struct{}, 1), Changed: func(id cairn.SnapshotID) { changed = append(changed, id) }})
	must(t, err)
	defer func() { must(t, store.Close()) }()
	want := make([]byte, 4*mib)
	write := func(offset, length int64, fill byte) {
		err := store.Write(ctx, bytes.Repeat([]byte{fill}, int(length)), offset)
		must(t, err)
		copy(want[offset:], bytes.Repeat([]byte{fill}, int(length)))
	}
	write(mib, 2*mib, 1)
	must(t, store.Flush(ctx))
	must(t, store.CreateSnapshot(ctx, testSnapshot))
	inSnapshot := slices.Clone(want)

	must(t, store.Grow(ctx, 8*mib))
	want = append(want, make([]byte, 4*mib)...)
	write(8*mib-512, 512, 3)
	// The data is not synced, and the length is not aligned.
	got := make([]byte, len(want)-100)
	if must(t, store.ReadDisk(got, 0)); !bytes.Equal(got, want[:len(got)]) || store.ReadDisk(got, 4*mib) == nil {
		t.Error("ReadDisk returns other contents, or data beyond the end")
	}
	must(t, store.DropCache())
	checkContents(t, "the volume", store, want)

	snapshot, err := store.OpenSnapshot(ctx, testSnapshot)
	must(t, err)
	checkContents(t, "the snapshot", snapshot, inSnapshot)
	must(t, snapshot.Close())
	if ids, err := store.Snapshots(ctx); err != nil || !slices.Equal(ids, []cairn.SnapshotID{testSnapshot}) {
		t.Errorf("snapshots: %v, %v", ids, err)
	}
	if !slices.Equal(changed, []cairn.SnapshotID{testSnapshot, ""}) {
		t.Errorf("reported changes %q, want the snapshot and the extension", changed)
	}
}

// checkContents reads only what Extents reports, as a comparison does.
func checkContents(t *testing.T, what string, volume block.Reader, want []byte) {
	t.Helper()
	got := make([]byte, volume.Size())
	for start := int64(0); start < volume.Size(); start += mib {
		ranges, err := volume.Extents(t.Context(), drivers.Range{Start: start, End: start + mib})
		must(t, err)
		for _, r := range ranges {
			err := volume.Read(t.Context(), got[r.Start:r.End], r.Start)
			must(t, err)
		}
	}
	if !bytes.Equal(got, want) {
		t.Errorf("%s has other contents, with %d bytes for %d", what, len(got), len(want))
	}
}

func testMetadata(t *testing.T, pool Pool) {
	t.Helper()
	ctx := t.Context()
	const offset = mirror.MetadataSize - 1
	// exchange stores a byte, and returns the one that was there.
	exchange := func(next byte) byte {
		file, err := OpenMetadata(ctx, pool, testReplica)
		must(t, err)
		old := []byte{0xff}
		_, readErr := file.ReadAt(old, offset)
		_, writeErr := file.WriteAt([]byte{next}, offset)
		must(t, errors.Join(readErr, writeErr, file.Sync(), file.Close()))
		return old[0]
	}
	if first, second := exchange(1), exchange(2); first != 0 || second != 1 {
		t.Errorf("new metadata has %d, and %d after reopening; want 0 and 1", first, second)
	}
	must(t, ResetMetadata(ctx, pool, testReplica))
	if got := exchange(3); got != 0 {
		t.Errorf("reset metadata has %d, want 0", got)
	}
	countMetadata := func() (n int) {
		objects, err := pool.List(ctx)
		must(t, err)
		for _, object := range objects {
			if owner, ok := OwnerOf(object.ID); ok && owner == testReplica {
				n++
			}
		}
		return n
	}
	before := countMetadata()
	must(t, errors.Join(DeleteMetadata(ctx, pool, testReplica), DeleteMetadata(ctx, pool, testReplica)))
	if after := countMetadata(); before != 1 || after != 0 {
		t.Errorf("the pool lists %d metadata objects, and %d after the deletion; want 1 and 0", before, after)
	}
}
