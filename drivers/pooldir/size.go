package pooldir

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tree"
)

const (
	// A count is repeated after countInterval at the earliest, and takes at most 1/countShare of the time.
	countInterval = time.Second
	countShare    = 100
	// countWait is how long Read waits for a count before it returns the previous one.
	countWait = 100 * time.Millisecond
)

// Size reports the size and the free space of a pool. Without a cap they are the file system's. With
// a cap, the replicas' blocks are counted in the background: other data on the file system is not
// the pool's.
type Size struct {
	dir  *os.File
	pool cairn.PoolID
	max  int64

	ctx    context.Context
	cancel context.CancelFunc

	mu       sync.Mutex
	used     map[cairn.ReplicaID]int64
	due      time.Time
	counting chan struct{} // closed when the count in progress ends; nil if there is none
}

// NewSize returns the Size of the pool in dir, capped at maxBytes unless that is 0. Close it.
func NewSize(dir *os.File, pool cairn.PoolID, maxBytes int64) *Size {
	s := &Size{dir: dir, pool: pool, max: maxBytes}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

// Close cancels a count in progress.
func (s *Size) Close() { s.cancel() }

// Read returns the size and the free bytes. If snapshots share blocks with their replicas, only the
// replicas' data counts against a cap: a walk cannot tell which blocks are shared.
func (s *Size) Read(sharesBlocks bool) (total, free int64, err error) {
	st, err := statfs(s.dir)
	if err != nil {
		return 0, 0, err
	}
	total, free = int64(st.Blocks)*st.Frsize, int64(st.Bavail)*st.Frsize
	if s.max == 0 || s.max >= total {
		return total, free, nil
	}
	if done := s.startCount(sharesBlocks); done != nil {
		select {
		case <-done:
		case <-time.After(countWait):
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	var used int64
	for _, bytes := range s.used {
		used += bytes
	}
	used = min(used, total-free) // clones may share blocks, too
	return s.max, max(0, min(free, s.max-used)), nil
}

// startCount starts a count if one is due, and returns the one in progress, or nil.
func (s *Size) startCount(sharesBlocks bool) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.counting != nil || time.Now().Before(s.due) {
		return s.counting
	}
	done, previous := make(chan struct{}), s.used
	s.counting = done
	go func() {
		defer close(done)
		started := time.Now()
		used := s.count(previous, sharesBlocks)
		s.mu.Lock()
		defer s.mu.Unlock()
		s.used, s.counting, s.due = used, nil, time.Now().Add(max(countInterval, countShare*time.Since(started)))
	}()
	return done
}

// count keeps the previous figure of what it cannot read, such as a tree that is being renamed.
// The calls that use a replica report its errors.
func (s *Size) count(previous map[cairn.ReplicaID]int64, sharesBlocks bool) map[cairn.ReplicaID]int64 {
	ids, err := Candidates(s.dir.Name(), s.pool)
	if err != nil {
		return previous
	}
	used := make(map[cairn.ReplicaID]int64, len(ids))
	for _, id := range ids {
		path := filepath.Join(s.dir.Name(), string(id))
		if _, err := os.Lstat(filepath.Join(path, ReplicaFile)); errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if sharesBlocks {
			path = filepath.Join(path, "data")
		}
		err := tree.Visit(s.ctx, unix.AT_FDCWD, path, func(n *tree.Node) error {
			bytes := n.Stat.Blocks * 512
			if !tree.IsDir(&n.Stat) { // each name counts its part
				bytes /= max(1, int64(n.Stat.Nlink))
			}
			used[id] += bytes
			return nil
		})
		if err != nil {
			used[id] = max(used[id], previous[id])
		}
	}
	return used
}
