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

// reserve is disk space for the steps that must succeed on a full pool: recording an epoch, and the
// rename that starts a removal. It consists of blocks that are allocated beyond the end of the pool's
// mark, so it needs no inode and changes nothing that any version reads.
type reserve struct {
	mu      sync.Mutex
	mark    *os.File    // nil until the pool is open, and after it is closed
	isShort atomic.Bool // the disk was too full to allocate all of it
}

func (r *reserve) open(pool string) (err error) {
	if r.mark, err = os.OpenFile(filepath.Join(pool, pooldir.PoolFile), os.O_WRONLY, 0); err != nil {
		return err
	}
	r.allocate()
	return nil
}

func (r *reserve) close() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	mark := r.mark
	if r.mark = nil; mark == nil {
		return nil
	}
	return mark.Close()
}

// allocate takes as much of the reserve as it can. A file system without fallocate has none.
func (r *reserve) allocate() {
	var err error
	for end := int64(reserveStep); end <= reserveBytes && err == nil; end += reserveStep {
		err = unix.Fallocate(int(r.mark.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, end)
	}
	r.isShort.Store(isFull(err))
}

// refill completes a reserve that is short.
func (r *reserve) refill() {
	if !r.isShort.Load() {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mark != nil {
		r.allocate()
	}
}

// use runs an idempotent change. If the disk is full, it runs it again with the reserve released.
func (r *reserve) use(change func() error) error {
	err := change()
	if !isFull(err) {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mark == nil {
		return err
	}
	info, failed := r.mark.Stat()
	if failed == nil {
		failed = r.mark.Truncate(info.Size())
	}
	if failed != nil {
		return errors.Join(err, failed)
	}
	defer r.allocate() // before clients take the rest
	return change()
}

func isFull(err error) bool { return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) }
