package backup

import (
	"context"
	"errors"
	"io/fs"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// Restic's cache shares its disk with the Raft log, and a full disk would stop the node.
const (
	// cacheReserve is the free space below which restic runs without a cache.
	cacheReserve       = 1 << 30
	cacheWatchInterval = 100 * time.Millisecond
)

var errNoCacheSpace = errors.New("the disk of restic's cache is nearly full")

// hasCacheSpace returns false if the free space is unknown.
func (r *Repository) hasCacheSpace() bool {
	var st unix.Statfs_t
	err := unix.Statfs(r.Cache, &st)
	for dir := r.Cache; errors.Is(err, fs.ErrNotExist) && dir != filepath.Dir(dir); { // Restic creates it.
		dir = filepath.Dir(dir)
		err = unix.Statfs(dir, &st)
	}
	return err == nil && int64(st.Bavail)*st.Bsize >= cacheReserve
}

// watchCacheSpace calls kill with errNoCacheSpace if the free space falls below the reserve before ctx
// ends. Nothing tells in advance how much metadata restic will copy.
func (r *Repository) watchCacheSpace(ctx context.Context, kill context.CancelCauseFunc) {
	for pause(ctx, cacheWatchInterval) == nil {
		if !r.hasCacheSpace() {
			kill(errNoCacheSpace)
		}
	}
}
