package sim

import (
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// state holds the metadata of every file in a tree, by path. It suffices to detect and measure
// changes without reading the files.
type state map[string]fileMeta

type fileMeta struct {
	inode, mode  uint64
	size         int64
	mtime, ctime unix.Timespec
}

// scanDatasetFileMetadata reads the file metadata of a file system.
func (z *ZFS) scanDatasetFileMetadata(d *dataset) (state, error) {
	return scanFileMetadata(d.contentsDir(), z.newContentsFilter(d))
}

func scanFileMetadata(root string, skip func(string) (skipped, mounted bool)) (state, error) {
	seen := make(state)
	err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if skipped, _ := skip(path); skipped {
			return skipIfDirectory(entry)
		}
		var st unix.Stat_t
		if err := unix.Lstat(path, &st); err != nil {
			return err
		}
		one := fileMeta{inode: st.Ino, mode: uint64(st.Mode), size: dataBytes(path, &st), mtime: st.Mtim, ctime: st.Ctim}
		if entry.IsDir() {
			// A directory's size depends on the host file system, and mounting changes its ctime.
			one.size, one.ctime = 0, unix.Timespec{}
		}
		seen[path[len(root):]] = one
		return nil
	})
	return seen, err
}

// dataBytes returns the size of a file without its holes.
func dataBytes(path string, st *unix.Stat_t) (sum int64) {
	if st.Mode&unix.S_IFMT != unix.S_IFREG || st.Blocks*512 >= st.Size {
		return st.Size
	}
	f, err := os.Open(path)
	// For an unreadable file, fall back to its apparent size.
	if err != nil {
		return st.Size
	}
	defer f.Close()
	err = tree.Extents(f, st.Size, func(start, end int64) error { sum += end - start; return nil }, func() error { return nil })
	if err != nil {
		return st.Size
	}
	return sum
}

// equal reports whether two scans of the same tree are identical.
func (s state) equal(now state) bool {
	if len(s) != len(now) {
		return false
	}
	for path, one := range s {
		if now[path] != one {
			return false
		}
	}
	return true
}

// size returns the space that the files use in whole sectors. Hard-linked files count once.
func (s state) size() int64 { return s.sizeNotSharedWith() }

// sizeNotSharedWith returns the size of the files that do not appear unchanged in any of the other
// states.
func (s state) sizeNotSharedWith(others ...state) int64 {
	var sum int64
	counted := make(map[uint64]bool)
	for path, one := range s {
		shared := false
		for _, other := range others {
			otherMeta, ok := other[path]
			shared = shared || ok && otherMeta.size == one.size && otherMeta.mtime == one.mtime && otherMeta.mode == one.mode
		}
		if !shared && !counted[one.inode] {
			counted[one.inode] = true
			sum += (one.size + 511) / 512 * 512
		}
	}
	return sum
}
