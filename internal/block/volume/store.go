package volume

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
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
	Specs   map[string]string // the extra specs of the volume's type
	// Writers limits the concurrent I/O of all stores that share it, by its capacity. Each call
	// to a hung disk occupies a thread, and Go aborts a process with more than 10,000.
	Writers chan struct{}
	// Changed is called after the store may have created a snapshot, or grown if the ID is empty.
	Changed func(cairn.SnapshotID)
	// LostLog is called if a flush finds that the write log has been deleted. It may be nil.
	LostLog func()
	Retry   Retry
}

// Retry runs an idempotent change, and may repeat it if the pool was full. A nil Retry runs it once.
// It never gets a flush, whose failure has lost data.
type Retry func(change func() error) error

func (r Retry) run(change func() error) error {
	if r == nil {
		return change()
	}
	return r(change)
}

// Store implements mirror.Store.
type Store struct {
	blockfile.Snapshotted
	cfg Config
}

// OpenStore opens the data of a replica that is ready and writable, without its log and checksums.
func OpenStore(ctx context.Context, cfg Config) (*Store, error) {
	object, err := cfg.Pool.Stat(ctx, cfg.Replica)
	if err != nil {
		return nil, err
	}
	s := &Store{cfg: cfg}
	if layers, ok := cfg.Pool.(drivers.LayeredPool); ok {
		if s.Hook, err = layers.OpenWriteHook(ctx, cfg.Replica); err != nil {
			return nil, err
		}
	}
	if s.Device, err = openDevice(object.Root); err != nil {
		return nil, err
	}
	s.SetSize(object.Size)
	return s, nil
}

func openDevice(path string) (*blockfile.Device, error) {
	d, err := blockfile.OpenDevice(path, false)
	if err == nil {
		d.MinHoleSearch = blockfile.MinHoleSearch
	}
	return d, err
}

func (s *Store) limitThreads() (release func()) {
	s.cfg.Writers <- struct{}{}
	return func() { <-s.cfg.Writers }
}

// Prepare implements drivers.WriteHook.
func (s *Store) Prepare(offset, length int64) error {
	defer s.limitThreads()()
	return s.cfg.Retry.run(func() error { return s.Snapshotted.Prepare(offset, length) })
}

// Read implements block.Reader.
func (s *Store) Read(ctx context.Context, p []byte, offset int64) error {
	defer s.limitThreads()()
	return withoutPath(s.Device.Read(ctx, p, offset))
}

// Extents implements block.Reader.
func (s *Store) Extents(ctx context.Context, r drivers.Range) ([]drivers.Range, error) {
	defer s.limitThreads()()
	return s.Device.Extents(ctx, r)
}

// Write implements block.Device.
func (s *Store) Write(ctx context.Context, p []byte, offset int64) error {
	defer s.limitThreads()()
	return withoutPath(s.cfg.Retry.run(func() error { return s.Snapshotted.Write(ctx, p, offset) }))
}

// withoutPath shortens an error that users see.
func withoutPath(err error) error {
	if withPath, ok := errors.AsType[*fs.PathError](err); ok {
		return fmt.Errorf("%s: %w", withPath.Op, withPath.Err)
	}
	return err
}

// Zero implements block.Device.
func (s *Store) Zero(ctx context.Context, r drivers.Range, mayPunch bool) error {
	defer s.limitThreads()()
	if isThin := s.File.IsBlock && mayPunch; !isThin {
		return s.cfg.Retry.run(func() error { return s.Snapshotted.Zero(ctx, r, mayPunch) })
	}
	if err := s.ZeroFast(r, true); !errors.Is(err, blockfile.ErrSlowZero) {
		return err
	}
	// Other devices may return zeros after a discard, and data later.
	if pool, ok := s.cfg.Pool.(thinPool); ok && pool.UnmapsDiscardedChunks() {
		if err := s.DiscardChunks(r); err != nil {
			return withoutPath(err)
		}
	}
	return s.overwriteData(r)
}

// thinPool is an LVM pool.
type thinPool interface{ UnmapsDiscardedChunks() bool }

// overwriteData zeroes only the parts of a range that have data. A discard need not leave zeros, and
// writing all of them would fill a thin pool when a host trims an empty volume.
func (s *Store) overwriteData(r drivers.Range) error {
	const chunkSize = 16 << 10
	chunk := make([]byte, chunkSize)
	// The pieces are aligned, so that none reaches into a chunk that has just been discarded.
	for piece := range (block.Ranges{r}).Pieces(chunkSize) {
		start, part := piece.Start, chunk[:piece.Len()]
		if _, err := s.File.ReadAt(part, start); err == nil && !slices.ContainsFunc(part, func(b byte) bool { return b != 0 }) {
			continue
		}
		clear(part)
		if _, err := s.File.WriteAt(part, start); err != nil {
			return err
		}
	}
	return nil
}

// DropCache implements mirror.Store.
func (s *Store) DropCache() error {
	// The kernel evicts only clean pages. It has reported any earlier failure, so this sync succeeds
	// unless the disk is still failing.
	if err := s.File.SyncData(); err != nil {
		return err
	}
	return dropCache(s.File.File)
}

// CheckMaxSize returns cairn.ErrNotSupported if the file system has no files of that size. Linux
// applies the same limit to offsets, so the check changes nothing.
func (s *Store) CheckMaxSize(size int64) error {
	if s.File.IsBlock {
		return nil
	}
	_, err := s.File.Seek(size, io.SeekStart)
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
	if err := s.File.CheckLength(); err != nil {
		return err
	}
	if err := s.cfg.Pool.Resize(ctx, s.cfg.Replica, object.Epoch, max(size, object.Size)); err != nil {
		return err
	}
	s.SetSize(max(size, object.Size))
	return s.File.CheckLength()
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
	return s.cfg.Retry.run(func() error { return s.createSnapshot(ctx, id) })
}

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
func (s *Store) OpenSnapshot(ctx context.Context, id cairn.SnapshotID) (block.Snapshot, error) {
	if layers, ok := s.cfg.Pool.(drivers.LayeredPool); ok {
		return openLayeredSnapshot(ctx, layers, s.cfg.Replica, id)
	}
	object, err := s.cfg.Pool.Stat(ctx, s.cfg.Replica)
	if err != nil {
		return nil, err
	}
	snapshot, err := openSnapshotDevice(ctx, s.cfg.Pool, object, id)
	if err != nil {
		return nil, err
	}
	snapshot.MinHoleSearch = blockfile.MinHoleSearch
	// A device may be rounded up to the pool's unit of allocation.
	snapshot.SetSize(min(snapshot.Size(), object.Size))
	return snapshot, nil
}
