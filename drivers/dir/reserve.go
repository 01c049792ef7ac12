package dir

import (
	"errors"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/pooldir"
)

const (
	reserveBytes = 512 << 10
	reserveStep  = 32 << 10
)

// reserve is disk space set aside for the steps that must succeed on a full pool: recording an
// epoch, and the rename that starts a removal. It consists of blocks allocated beyond the end of
// the pool's marker file, so it needs no inode and the file's contents stay the same for every
// Cairn version.
type reserve struct {
	mu      sync.Mutex
	file    *os.File    // the pool's marker file; nil unless the pool is open
	isShort atomic.Bool // The disk was too full to allocate the whole reserve.
}

func (r *reserve) open(pool string) (err error) {
	if r.file, err = os.OpenFile(filepath.Join(pool, pooldir.PoolFile), os.O_WRONLY, 0); err != nil {
		return err
	}
	r.allocateSpace()
	return nil
}

func (r *reserve) close() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	file := r.file
	if r.file = nil; file == nil {
		return nil
	}
	return file.Close()
}

// allocateSpace preallocates as much of the reserved disk space as possible. On a file system
// without fallocate, no space is reserved.
func (r *reserve) allocateSpace() {
	var err error
	for end := int64(reserveStep); end <= reserveBytes && err == nil; end += reserveStep {
		err = unix.Fallocate(int(r.file.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, end)
	}
	r.isShort.Store(isDiskFull(err))
}

// retryAllocateSpace retries allocating the reserved disk space if the last attempt got only part
// of it.
func (r *reserve) retryAllocateSpace() {
	if !r.isShort.Load() {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.file != nil {
		r.allocateSpace()
	}
}

// retryIfFull runs an idempotent change. If the disk is full, it frees the reserved disk space and
// runs the change again.
func (r *reserve) retryIfFull(change func() error) error {
	err := change()
	if !isDiskFull(err) {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.file == nil {
		return err
	}
	info, releaseErr := r.file.Stat()
	if releaseErr == nil {
		releaseErr = r.file.Truncate(info.Size())
	}
	if releaseErr != nil {
		return errors.Join(err, releaseErr)
	}
	// Allocate the reserved space again, before clients can use it up.
	defer r.allocateSpace()
	return change()
}

func isDiskFull(err error) bool { return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) }
