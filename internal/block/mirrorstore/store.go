// Package mirrorstore gives package mirror access to a replica on any pool.
//
// A replica's metadata is a small volume of its own in the same pool. It is therefore outside the
// replica's snapshots, shares the fate of its disk, and needs no support from the driver.
package mirrorstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

// Pool is a pool that can hold a mirror.
type Pool interface {
	drivers.Pool
	drivers.Snapshotter
	drivers.Resizer
}

// Config configures a Store.
type Config struct {
	Pool    Pool
	Replica cairn.ReplicaID
	// Writers limits the concurrent writes of all stores that share it, by its capacity. Each write
	// to a hung disk occupies a thread, and Go aborts a process with more than 10,000.
	Writers chan struct{}
	// Changed is called after the store may have created a snapshot, or grown if the ID is empty.
	Changed func(cairn.SnapshotID)
}

// Store implements mirror.Store.
type Store struct {
	fileReader
	cfg  Config
	hook drivers.WriteHook // nil unless the pool is layered
	// failure is nil unless the last call of CreateSnapshot has failed.
	failure atomic.Pointer[SnapshotFailure]
}

// SnapshotFailure describes a snapshot that the pool could not create.
type SnapshotFailure struct {
	ID  cairn.SnapshotID
	Err error
}

// Open opens a replica that is ready and writable.
func Open(ctx context.Context, cfg Config) (*Store, error) {
	object, err := cfg.Pool.Stat(ctx, cfg.Replica)
	if err != nil {
		return nil, err
	}
	s := &Store{cfg: cfg}
	if layers, ok := cfg.Pool.(drivers.LayeredPool); ok {
		if s.hook, err = layers.OpenWriteHook(ctx, cfg.Replica); err != nil {
			return nil, err
		}
	}
	if s.File, err = blockfile.Open(object.Root, false); err != nil {
		return nil, err
	}
	s.size.Store(object.Size)
	return s, nil
}

// Prepare implements drivers.WriteHook.
func (s *Store) Prepare(offset, length int64) error {
	if s.IsPrepared(offset, length) {
		return nil
	}
	defer s.limitWriters()()
	if err := s.CheckLength(); err != nil { // The snapshot would get zeros for the lost blocks.
		return err
	}
	return s.hook.Prepare(offset, length)
}

// IsPrepared implements drivers.WriteHook.
func (s *Store) IsPrepared(offset, length int64) bool {
	return s.hook == nil || s.hook.IsPrepared(offset, length)
}

func (s *Store) limitWriters() (release func()) {
	s.cfg.Writers <- struct{}{}
	return func() { <-s.cfg.Writers }
}

// WriteAt implements io.WriterAt.
func (s *Store) WriteAt(p []byte, offset int64) (int, error) {
	if err := s.Prepare(offset, int64(len(p))); err != nil {
		return 0, err
	}
	defer s.limitWriters()()
	n, err := s.File.WriteAt(p, offset)
	var withPath *fs.PathError
	if errors.As(err, &withPath) {
		return n, fmt.Errorf("write: %w", withPath.Err) // Users see this error, so omit the path.
	}
	return n, err
}

// Zero implements mirror.Store.
func (s *Store) Zero(r drivers.Range, mayPunch bool) error {
	if err := s.Prepare(r.Start, r.Len()); err != nil {
		return err
	}
	defer s.limitWriters()()
	isThin := s.IsBlock && mayPunch
	err := s.File.Zero(r.Start, r.Len(), mayPunch, isThin)
	if errors.Is(err, blockfile.ErrSlowZero) {
		return s.overwriteData(r)
	}
	return err
}

// overwriteData zeroes only the parts of a range that have data. A discard need not leave zeros, and
// writing all of them would fill a thin pool when a host trims an empty volume.
func (s *Store) overwriteData(r drivers.Range) error {
	const chunkSize = 16 << 10
	chunk := make([]byte, chunkSize)
	for start := r.Start; start < r.End; start += chunkSize {
		part := chunk[:min(chunkSize, r.End-start)]
		if _, err := s.ReadAt(part, start); err == nil && !slices.ContainsFunc(part, func(b byte) bool { return b != 0 }) {
			continue
		}
		clear(part)
		if _, err := s.File.WriteAt(part, start); err != nil {
			return err
		}
	}
	return nil
}

// Sync implements mirror.Store.
func (s *Store) Sync() error { return s.SyncData() }

// DropCache implements mirror.Store.
func (s *Store) DropCache() error {
	// The kernel evicts only clean pages. It has reported any earlier failure, so this sync succeeds
	// unless the disk is still failing.
	if err := s.SyncData(); err != nil {
		return err
	}
	return unix.Fadvise(int(s.Fd()), 0, 0, unix.FADV_DONTNEED)
}

// CheckMaxSize returns cairn.ErrNotSupported if the file system has no files of that size. Linux
// applies the same limit to offsets, so the check changes nothing.
func (s *Store) CheckMaxSize(size int64) error {
	if s.IsBlock {
		return nil
	}
	_, err := s.Seek(size, io.SeekStart)
	if errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("the pool's file system cannot hold a file of %s: %w", cairn.FormatSize(size), cairn.ErrNotSupported)
	}
	return err
}

// Grow implements mirror.Store. Like CreateSnapshot, it uses the object's own epoch, because the
// terms of package mirror fence its callers.
func (s *Store) Grow(ctx context.Context, size int64) error {
	object, err := s.cfg.Pool.Stat(ctx, s.cfg.Replica)
	if err != nil {
		return err
	}
	defer s.cfg.Changed("")
	if err := s.CheckLength(); err != nil {
		return err
	}
	if err := s.cfg.Pool.Resize(ctx, s.cfg.Replica, object.Epoch, max(size, object.Size)); err != nil {
		return err
	}
	s.size.Store(max(size, object.Size))
	return s.CheckLength()
}

// Snapshots implements mirror.Store.
func (s *Store) Snapshots(ctx context.Context) (ids []cairn.SnapshotID, err error) {
	object, err := s.cfg.Pool.Stat(ctx, s.cfg.Replica)
	if err != nil {
		return nil, err
	}
	for _, snapshot := range object.Snapshots {
		if snapshot.Ready {
			ids = append(ids, snapshot.ID)
		}
	}
	return ids, nil
}

// CreateSnapshot implements mirror.Store.
func (s *Store) CreateSnapshot(ctx context.Context, id cairn.SnapshotID) error {
	defer s.cfg.Changed(id)
	err := s.createSnapshot(ctx, id)
	if err == nil {
		s.failure.Store(nil)
	} else if ctx.Err() == nil {
		s.failure.Store(&SnapshotFailure{id, err})
	}
	return err
}

// FailedSnapshot returns why the last snapshot was not created, or nil if it was.
func (s *Store) FailedSnapshot() *SnapshotFailure { return s.failure.Load() }

func (s *Store) createSnapshot(ctx context.Context, id cairn.SnapshotID) error {
	object, err := s.cfg.Pool.Stat(ctx, s.cfg.Replica)
	if err != nil {
		return err
	}
	capturer, canCapture := s.cfg.Pool.(drivers.Capturer)
	if !canCapture {
		_, err = s.cfg.Pool.CreateSnapshot(ctx, s.cfg.Replica, object.Epoch, id)
		return err
	}
	_, err = capturer.CaptureSnapshot(ctx, drivers.CaptureSpec{
		SnapshotRequest: drivers.SnapshotRequest{Replica: s.cfg.Replica, Epoch: object.Epoch, Snapshot: id}, Exclusive: true,
		// The caller has paused all writes already.
		Pause: func() (func() error, error) { return func() error { return nil }, nil },
	})
	return err
}

// OpenSnapshot implements mirror.Store.
func (s *Store) OpenSnapshot(ctx context.Context, id cairn.SnapshotID) (drivers.VolumeReader, error) {
	if layers, ok := s.cfg.Pool.(drivers.LayeredPool); ok {
		return layers.OpenVolumeSnapshot(ctx, s.cfg.Replica, id)
	}
	object, err := s.cfg.Pool.Stat(ctx, s.cfg.Replica)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(object.Snapshots, func(o drivers.SnapshotObject) bool { return o.ID == id && o.Ready })
	if i < 0 {
		return nil, cairn.ErrNotFound
	}
	reader := &snapshotReader{release: func() error { return nil }}
	if opener, ok := s.cfg.Pool.(drivers.SnapshotOpener); ok {
		if err := opener.OpenSnapshot(ctx, s.cfg.Replica, id); err != nil {
			return nil, err
		}
		reader.release = func() error { return opener.CloseSnapshot(context.WithoutCancel(ctx), s.cfg.Replica, id) }
	}
	if reader.File, err = blockfile.Open(object.Snapshots[i].Root, true); err != nil {
		return nil, errors.Join(err, reader.release())
	}
	size, err := reader.Seek(0, io.SeekEnd)
	if err != nil {
		return nil, errors.Join(err, reader.Close())
	}
	// A device may be rounded up to the pool's unit of allocation.
	reader.size.Store(min(size, object.Size))
	return reader, nil
}

// fileReader implements drivers.VolumeReader.
type fileReader struct {
	blockfile.File
	size atomic.Int64
}

func (f *fileReader) Size() int64 { return f.size.Load() }

// DataRanges omits only the hole at the start of r.
func (f *fileReader) DataRanges(r drivers.Range) ([]drivers.Range, error) {
	start, err := f.Find(r.Start, unix.SEEK_DATA)
	switch {
	case errors.Is(err, unix.ENXIO), err == nil && start >= r.End:
		return nil, nil
	case errors.Is(err, unix.EINVAL): // Holes are not known.
		return []drivers.Range{r}, nil
	case err != nil:
		return nil, err
	}
	return []drivers.Range{{Start: start, End: r.End}}, nil
}

type snapshotReader struct {
	fileReader
	release func() error
}

func (s *snapshotReader) Close() error { return errors.Join(s.File.Close(), s.release()) }
