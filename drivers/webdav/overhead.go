package webdav

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// Overhead is the disk space that an entry takes in addition to a regular file's contents. It is
// computed as on ext4 rather than measured, so that all replicas get the same number.
const (
	blockSize = 4 << 10
	nameCost  = 512                  // bytes for an inode and its directory entry
	dirCost   = nameCost + blockSize // metadata bytes of a directory or a symbolic link
)

// overheadAllowance returns the metadata overhead that does not count against a share's size, so
// that a few large files can fill the share to the last byte.
func overheadAllowance(size int64) int64 { return 256<<10 + size/256 }

// blockPadding returns the unused bytes in the last block of a file of the given size.
func blockPadding(bytes int64) int64 { return -bytes & (blockSize - 1) }

func propertiesOverhead(bytes int) int64 { return int64(bytes) + blockPadding(int64(bytes)) }

// entryOverhead returns the disk space that one entry of dir takes besides file contents. It
// excludes the entries below that one.
func entryOverhead(dir int, name string, stat *unix.Stat_t) (int64, error) {
	cost := int64(dirCost)
	switch {
	case tree.IsFile(stat):
		cost = nameCost + blockPadding(stat.Size)
	case !tree.IsDir(stat):
		if strings.HasPrefix(name, lockNamePrefix) {
			if target, err := tree.Readlink(dir, name); err == nil && strings.HasPrefix(target, lockTargetPrefix) {
				// This link stores a WebDAV lock. Locks have their own limit and do not count
				// against the size.
				return 0, nil
			}
		}
		return cost, nil
	}
	size, err := unix.Lgetxattr(fmt.Sprintf("/proc/self/fd/%d/%s", dir, name), propertiesAttribute, nil)
	switch {
	case err == nil:
		return cost + propertiesOverhead(size), nil
	case errors.Is(err, unix.ENODATA), errors.Is(err, unix.ENOTSUP), errors.Is(err, unix.ENOENT), errors.Is(err, unix.EACCES):
		return cost, nil // The entry has no properties that a client could have stored.
	}
	return 0, fmt.Errorf("properties of %s: %w", name, err)
}

// metadataOverhead returns the disk space that the entry takes besides file contents, without the
// entries below it. It returns 0 if the entry does not exist or l is nil.
func (en entry) metadataOverhead(l *spaceTracker) (int64, error) {
	if l == nil {
		return 0, nil
	}
	var stat unix.Stat_t
	if err := unix.Fstatat(int(en.dir.Fd()), en.name, &stat, unix.AT_SYMLINK_NOFOLLOW); errors.Is(err, unix.ENOENT) {
		return 0, nil
	} else if err != nil {
		return 0, fmt.Errorf("stat %s: %w", en.name, err)
	}
	return entryOverhead(int(en.dir.Fd()), en.name, &stat)
}

// measureTreeSize returns the size of an entry's tree, and the metadata space of all entries below
// its root. It counts only the contents of files that are not in seen, and adds them to it.
func (en entry) measureTreeSize(ctx context.Context, seen seenFiles) (size, below int64, err error) {
	err = tree.Visit(ctx, int(en.dir.Fd()), en.name, func(n *tree.Node) error {
		// Skip the root of the tree, whose Dir is nil.
		if n.Dir != nil {
			cost, err := entryOverhead(n.Dir.FD(), n.Name, &n.Stat)
			if err != nil {
				return err
			}
			below += cost
		}
		if seen.add(n) {
			size += n.Stat.Size
		}
		return nil
	})
	return size, below, err
}
