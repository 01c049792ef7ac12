package drivers

import (
	"context"
	"io"

	"github.com/cairn-storage/cairn"
)

// LayeredPool is implemented by pools whose volume snapshots may share blocks with the live volume
// without help from the storage. On such a pool, every writer of a volume that was ever called
// CreateSpec.Exclusive must use a WriteHook. Every reader of a volume's snapshot must use a
// VolumeReader, because SnapshotObject.Root may not exist.
type LayeredPool interface {
	// OpenWriteHook completes any interrupted change to the volume's live data, and returns the
	// hook for writing to Object.Root. The hook covers later snapshots too. It is valid until the
	// replica is reverted or removed.
	OpenWriteHook(ctx context.Context, id cairn.ReplicaID) (WriteHook, error)
	// OpenVolumeSnapshot opens a ready snapshot of a volume. It may run concurrently with any other
	// call. The reader does not prevent the snapshot's deletion, after which its reads may fail.
	OpenVolumeSnapshot(ctx context.Context, id cairn.ReplicaID, snap cairn.SnapshotID) (VolumeReader, error)
}

// WriteHook preserves the data that snapshots share with a live volume. It is safe for concurrent
// use. A prepared range stays prepared until the next snapshot, so a writer must prepare and write
// without a pause for a snapshot in between.
type WriteHook interface {
	// Prepare must succeed before the range is written, trimmed or zeroed. It waits for the disk,
	// unless the range is prepared already. A full disk causes syscall.ENOSPC.
	Prepare(offset, length int64) error
	// IsPrepared reports whether the range may be changed without Prepare. It does no I/O.
	IsPrepared(offset, length int64) bool
}

// VolumeReader reads the contents of a volume. It is safe for concurrent use.
type VolumeReader interface {
	io.ReaderAt
	io.Closer
	// Size returns the volume's size in bytes.
	Size() int64
	// DataRanges returns the sorted, disjoint parts of r that may contain data. The rest is zero.
	DataRanges(r Range) ([]Range, error)
}

// Range is the bytes of a volume from Start up to, but not including, End.
type Range struct{ Start, End int64 }

// Len returns the number of bytes in the range.
func (r Range) Len() int64 { return r.End - r.Start }
