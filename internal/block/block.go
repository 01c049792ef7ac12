// Package block defines the interface of a volume's data. Layers implement it on top of each other:
// a file or device, its snapshots, checksums, and the mirror.
package block

import (
	"context"

	"github.com/cairn-storage/cairn/drivers"
)

// Reader reads a volume or a snapshot. It is safe for concurrent use. Requests must lie within Size.
type Reader interface {
	Size() int64
	// Read fills p, or returns an error. The error is cairn.ErrCorrupt if the data is damaged.
	Read(ctx context.Context, p []byte, offset int64) error
	// Extents returns the sorted, disjoint parts of r that may contain data. The rest is zero.
	Extents(ctx context.Context, r drivers.Range) ([]drivers.Range, error)
}

// Snapshot is a Reader that its user must close.
type Snapshot interface {
	Reader
	Close() error
}

// Device is a volume. After a failed change, each sector has either its old data or the new.
type Device interface {
	Reader
	Write(ctx context.Context, p []byte, offset int64) error
	// Zero makes a range read as zeros, and may deallocate it if mayPunch is set.
	Zero(ctx context.Context, r drivers.Range, mayPunch bool) error
	// Flush makes all completed changes durable.
	Flush(ctx context.Context) error
}

// CachedReader is implemented by layers that can tell whether a read would wait.
type CachedReader interface {
	// TryRead fills p if that needs no waiting, and reports whether it did.
	TryRead(p []byte, offset int64) bool
}

// DurableWriter is implemented by layers that have a faster way than Write and Flush.
type DurableWriter interface {
	WriteDurably(ctx context.Context, p []byte, offset int64) error
}

// WriteDurably returns once a write and all completed changes are durable.
func WriteDurably(ctx context.Context, d Device, p []byte, offset int64) error {
	if w, ok := d.(DurableWriter); ok {
		return w.WriteDurably(ctx, p, offset)
	}
	if err := d.Write(ctx, p, offset); err != nil {
		return err
	}
	return d.Flush(ctx)
}

// File presents a device as an io.ReaderAt and io.WriterAt.
type File struct {
	Context context.Context
	Device
}

// ReadAt implements io.ReaderAt.
func (f File) ReadAt(p []byte, offset int64) (int, error) {
	if err := f.Read(f.Context, p, offset); err != nil {
		return 0, err
	}
	return len(p), nil
}

// WriteAt implements io.WriterAt.
func (f File) WriteAt(p []byte, offset int64) (int, error) {
	if err := f.Write(f.Context, p, offset); err != nil {
		return 0, err
	}
	return len(p), nil
}
