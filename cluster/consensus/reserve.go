package consensus

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"syscall"
)

const (
	reserveFile = "reserve"
	// reserveBytes is enough space for the journal to fill up and be copied to the database.
	reserveBytes = 4 << 20
	// reserveStep is the number of reserved bytes released at a time. It is small because the
	// process that filled the disk may consume the released space before Raft does.
	reserveStep = 128 << 10
)

// spaceReserve is a preallocated file whose space is released to the log when the disk is full. The
// node can then still start, and accept commands that delete data from a pool on the same disk.
type spaceReserve struct {
	dir    string
	logger *slog.Logger

	mu      sync.Mutex
	isShort bool // the file of reserved disk space is below its full size
	warned  bool
}

func newSpaceReserve(dir string, logger *slog.Logger) *spaceReserve {
	return &spaceReserve{dir: dir, logger: logger, isShort: true}
}

// retryOnFullDisk calls write. While the disk is full, it releases more of the reserve and retries.
func (r *spaceReserve) retryOnFullDisk(write func() error) error {
	for {
		err := write()
		if err == nil {
			r.refillReserve()
			return nil
		}
		if !errors.Is(err, syscall.ENOSPC) || !r.shrinkReserve(err) {
			return err
		}
	}
}

// shrinkReserve shrinks the reserve file by reserveStep and reports whether it freed any space.
func (r *spaceReserve) shrinkReserve(cause error) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	path := filepath.Join(r.dir, reserveFile)
	info, err := os.Stat(path)
	if err != nil || info.Size() == 0 {
		return false
	}
	if !r.warned {
		r.logger.Error("raft: the disk is full and the log is using its reserve; free some space", "directory", r.dir, "error", cause)
	}
	r.isShort, r.warned = true, true
	return os.Truncate(path, max(0, info.Size()-reserveStep)) == nil
}

// refillReserve restores the reserve to its full size, provided that at least the same amount stays
// free.
func (r *spaceReserve) refillReserve() {
	r.mu.Lock()
	defer r.mu.Unlock()
	var st syscall.Statfs_t
	if !r.isShort || syscall.Statfs(r.dir, &st) != nil || int64(st.Bavail)*st.Frsize < 2*reserveBytes {
		return
	}
	file, err := os.OpenFile(filepath.Join(r.dir, reserveFile), os.O_WRONLY|os.O_CREATE, 0o600)
	if err == nil {
		err = errors.Join(os.NewSyscallError("fallocate", syscall.Fallocate(int(file.Fd()), 0, 0, reserveBytes)), file.Close())
	}
	r.isShort, r.warned = errors.Is(err, syscall.ENOSPC), false
	if err != nil && !r.isShort && !errors.Is(err, errors.ErrUnsupported) && !errors.Is(err, fs.ErrNotExist) {
		r.logger.Warn("raft: no space is reserved for a full disk", "error", err)
	}
}
