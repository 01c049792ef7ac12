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
	// reserveBytes lets the journal grow to its full size and move to the database.
	reserveBytes = 4 << 20
	// reserveStep is released at a time, because whatever has filled the disk may take it first.
	reserveStep = 128 << 10
)

// reserve is a file whose space the log uses when the disk is full. A node then still starts, and
// accepts the commands that delete data from a pool on the same disk.
type reserve struct {
	dir    string
	logger *slog.Logger

	mu      sync.Mutex
	isShort bool // it must be refilled
	warned  bool
}

func newReserve(dir string, logger *slog.Logger) *reserve {
	return &reserve{dir: dir, logger: logger, isShort: true}
}

// use runs a write, and repeats it with more of the reserve released while the disk is full.
func (r *reserve) use(write func() error) error {
	for {
		err := write()
		if err == nil {
			r.refill()
			return nil
		}
		if !errors.Is(err, syscall.ENOSPC) || !r.release(err) {
			return err
		}
	}
}

// release reports whether it has freed any space.
func (r *reserve) release(cause error) bool {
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

// refill allocates the reserve if that leaves as much again free.
func (r *reserve) refill() {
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
