//go:build lab

package lvm_test

import (
	"bytes"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// TestLabMirrorTrimReturnsWholeChunks trims a range that starts and ends within chunks, and has data
// of a snapshot, and data that is only in the page cache.
func TestLabMirrorTrimReturnsWholeChunks(t *testing.T) {
	const chunk, size = 64 << 10, 1 << 20
	m, ctx := newLabMachine(t), t.Context()
	pool, err := lvm.Open(ctx, storage{m}.poolConfig(nil))
	must(t, err)
	defer func() { must(t, pool.Close()) }()
	object, err := pool.Create(ctx, drivers.CreateSpec{ID: "r1", Epoch: 1, Size: 4 * size, Format: cairn.FormatBlock})
	must(t, err)
	store, err := volume.OpenStore(ctx, volume.Config{Pool: pool, Replica: "r1", Writers: make(chan struct{}, 1), Changed: func(cairn.SnapshotID) {}})
	must(t, err)
	defer store.Close()
	old, want := bytes.Repeat([]byte{1}, size), bytes.Repeat([]byte{1}, size)
	must(t, store.Write(ctx, old, 0))
	must(t, store.Flush(ctx))
	must(t, store.CreateSnapshot(ctx, "s1"))
	copy(want, bytes.Repeat([]byte{2}, 3*chunk))
	must(t, store.Write(ctx, want[:3*chunk], 0))

	trimmed := drivers.Range{Start: 4096, End: size - 512}
	must(t, store.Zero(ctx, trimmed, true))
	clear(want[trimmed.Start:trimmed.End])
	must(t, store.DropCache())

	got := make([]byte, size)
	if must(t, store.Read(ctx, got, 0)); !bytes.Equal(got, want) {
		t.Error("the trimmed range is not zero, or the data beside it has changed")
	}
	var mapped []drivers.Range
	must(t, m.visitMappedRanges(object.Root, func(start, end int64) error {
		mapped = append(mapped, drivers.Range{Start: start, End: end})
		return nil
	}))
	if ends := []drivers.Range{{End: chunk}, {Start: size - chunk, End: size}}; !slices.Equal(mapped, ends) {
		t.Errorf("the volume uses %v, want only %v", mapped, ends)
	}
	snapshot, err := store.OpenSnapshot(ctx, "s1")
	must(t, err)
	defer snapshot.Close()
	if must(t, snapshot.Read(ctx, got, 0)); !bytes.Equal(got, old) {
		t.Error("the snapshot has changed")
	}
}
