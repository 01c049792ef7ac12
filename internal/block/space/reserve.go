// Package space keeps synchronous volumes from filling their pools, so that their data can still be
// read and deleted. See DESIGN.md.
package space

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

const (
	// maxReserve limits the part of a pool that new data must leave free.
	maxReserve = 1 << 30
	// maxBallast limits the part of the reserve that is allocated, so that no other writer gets it.
	maxBallast = 64 << 20
	// releaseStep is how much of the ballast a failed change gets first.
	releaseStep = 256 << 10
	// workingSpace suffices to open a replica, or to delete a snapshot.
	workingSpace = 1 << 20
	// refillDelay lets a change use the space that was released for it.
	refillDelay = 10 * time.Second
)

// Free is how many more bytes a pool or a volume can store. The numbers may be negative.
type Free struct {
	// ForData leaves the reserve free.
	ForData int64
	// ForDeleting includes the part of the reserve that is meant for the writes of a deletion.
	ForDeleting int64
}

// IsFull reports whether hardly any new data fits. XFS needs a part of workingSpace to create a file.
func (f Free) IsFull() bool { return f.ForData < workingSpace }

// Unlimited describes a pool that cannot be measured.
func Unlimited() Free { return Free{math.MaxInt64 / 2, math.MaxInt64 / 2} }

// Reserve measures the file system of a local pool, and owns its ballast: an unnamed file that
// exists while the reserve has users. It is safe for concurrent use.
type Reserve struct {
	dir      string
	zfsTotal int64 // 0 unless the pool is a dataset
	releases atomic.Uint64

	lock       chan struct{} // guards the remaining fields
	users      int
	ballast    *os.File
	releasedAt time.Time
}

// NewReserve returns the reserve of the pool in dir. It does no I/O.
func NewReserve(dir string) *Reserve { return &Reserve{dir: dir, lock: make(chan struct{}, 1)} }

// NewZFSReserve is like NewReserve for the parent of a pool's datasets, whose statfs omits their size.
// It has no ballast, because ZFS cannot preallocate, and has a reserve of its own for deletions.
func NewZFSReserve(mountpoint string, total int64) *Reserve {
	r := NewReserve(mountpoint)
	r.zfsTotal = total
	return r
}

// withLock lets a disk that hangs occupy only one thread.
func (r *Reserve) withLock(ctx context.Context, do func() error) error {
	select {
	case r.lock <- struct{}{}:
		defer func() { <-r.lock }()
		return do()
	case <-ctx.Done():
		return fmt.Errorf("the pool's disk does not respond: %w", cairn.ErrTimeout)
	}
}

// Open adds a user, who must call Close. The next measurement allocates the ballast.
func (r *Reserve) Open(ctx context.Context) error {
	return r.withLock(ctx, func() error {
		r.users++
		return nil
	})
}

// Close frees the ballast after its last user, so that the pool can be unmounted.
func (r *Reserve) Close() error {
	return r.withLock(context.Background(), func() error {
		ballast := r.ballast
		if r.users--; r.users > 0 || ballast == nil {
			return nil
		}
		r.ballast = nil
		return ballast.Close()
	})
}

// Measure returns the pool's free space, and refills the ballast as far as that allows.
func (r *Reserve) Measure(ctx context.Context) (free Free, err error) {
	err = r.withLock(ctx, func() error {
		u, err := r.readUsage()
		if free = Unlimited(); err != nil || u.total == 0 { // Some file systems report no size.
			return err
		}
		reserve := min(u.total/32, maxReserve)
		ballast, usable := min(reserve/2, maxBallast), u.available+u.ballast
		// The last part is for metadata, and for writes that were admitted before the pool filled up.
		free = Free{ForData: usable - reserve, ForDeleting: usable - ballast/2}
		canRefill := r.zfsTotal == 0 && r.users > 0 && time.Since(r.releasedAt) > refillDelay
		if size := wholeSteps(min(ballast, usable-workingSpace)); size > u.ballast && canRefill {
			// Not all file systems can do this, and the pool's probe reports a disk that fails.
			_ = r.allocate(u.ballast, size)
		}
		return nil
	})
	return free, err
}

type usage struct{ total, available, ballast int64 }

func (r *Reserve) readUsage() (usage, error) {
	var system unix.Statfs_t
	if err := unix.Statfs(r.dir, &system); err != nil {
		return usage{}, fmt.Errorf("statfs: %w", err)
	}
	blocks := int64(system.Bavail)
	if r.zfsTotal > 0 {
		if system.Type != blockfile.ZFSMagic {
			return usage{}, fmt.Errorf("the pool's dataset is not mounted: %w", cairn.ErrUnavailable)
		}
		return usage{total: r.zfsTotal, available: blocks * system.Frsize}, nil
	}
	if system.Type == unix.EXT4_SUPER_MAGIC && os.Geteuid() == 0 {
		// Root may use the reserved blocks, except for 2 % of the device, up to 4096 blocks.
		blocks = max(blocks, int64(system.Bfree)-min(int64(system.Blocks)/45, 4096))
	}
	var file unix.Stat_t
	if r.ballast != nil {
		if err := unix.Fstat(int(r.ballast.Fd()), &file); err != nil {
			return usage{}, fmt.Errorf("ballast: %w", err)
		}
	}
	return usage{int64(system.Blocks) * system.Frsize, blocks * system.Frsize, min(file.Size, file.Blocks*512)}, nil
}

func (r *Reserve) allocate(from, to int64) (err error) {
	if r.ballast == nil {
		if r.ballast, err = os.OpenFile(r.dir, os.O_WRONLY|unix.O_TMPFILE, 0o600); err != nil {
			return err
		}
	}
	// btrfs frees only complete extents.
	for at := wholeSteps(from); at < to && err == nil; at += releaseStep {
		err = unix.Fallocate(int(r.ballast.Fd()), 0, at, releaseStep)
	}
	return err
}

func wholeSteps(bytes int64) int64 { return max(0, bytes-bytes%releaseStep) }

// release returns cairn.ErrNoSpace if the ballast is used up. The caller holds the lock.
func (r *Reserve) release(bytes int64) error {
	u, err := r.readUsage()
	if err != nil {
		return err
	}
	if u.ballast == 0 {
		return cairn.ErrNoSpace
	}
	defer r.releases.Add(1)
	r.releasedAt = time.Now()
	return r.ballast.Truncate(wholeSteps(u.ballast - bytes))
}

// RetryIfFull runs an idempotent change. While the pool is too full for it and mayRelease returns
// true, it releases some of the ballast, and repeats the change.
func (r *Reserve) RetryIfFull(change func() error, mayRelease func() bool) error {
	for step := int64(releaseStep); ; {
		before := r.releases.Load()
		err := change()
		if !errors.Is(err, unix.ENOSPC) || !mayRelease() {
			return err
		}
		if r.withLock(context.Background(), func() error {
			if r.releases.Load() != before { // Changes that fail together share one step.
				return nil
			}
			defer func() { step = min(2*step, maxBallast) }()
			return r.release(step)
		}) != nil {
			return err
		}
	}
}

// PrepareDeletion releases the space that deleting a snapshot needs, if the pool lacks it.
func (r *Reserve) PrepareDeletion(ctx context.Context) error {
	return r.withLock(ctx, func() error {
		u, err := r.readUsage()
		if err != nil || u.available >= workingSpace || u.ballast == 0 {
			return err
		}
		return r.release(workingSpace - u.available)
	})
}
