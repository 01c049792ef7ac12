package newpool

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// isSystemDirectory reports whether the operating system owns a path. Even an empty directory there
// is dangerous, because programs that run as root read what appears in it.
func isSystemDirectory(path string) bool {
	if strings.HasPrefix(path, "/var/lib/cairn") || strings.HasPrefix(path, "/var/tmp/") {
		return false
	}
	trees := []string{"/bin", "/boot", "/dev", "/efi", "/etc", "/lib", "/lib32", "/lib64", "/libx32", "/proc", "/root", "/run", "/sbin", "/sys", "/usr", "/var"}
	return slices.Contains([]string{"/", "/home", "/media", "/opt", "/tmp"}, path) ||
		slices.ContainsFunc(trees, func(tree string) bool { return contains(tree, path) })
}

// checkPermanent rejects a directory whose files the system deletes. A node whose data directory is
// in such a place is disposable anyway.
func checkPermanent(path, dataDir string) error {
	isTemporary := func(dir string) bool {
		if target, err := resolve(dir); err == nil {
			dir = target
		}
		return slices.ContainsFunc([]string{"/tmp", "/var/tmp", "/dev/shm"}, func(tree string) bool { return contains(tree, filepath.Clean(dir)) })
	}
	if isTemporary(path) && !isTemporary(dataDir) {
		return reject(path, "is a temporary directory, whose files the system deletes; choose one below /srv or /mnt")
	}
	return nil
}

// resolve returns a path without symbolic links. Its last element need not exist.
func resolve(path string) (string, error) {
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
		parent, err := filepath.EvalSymlinks(filepath.Dir(path))
		return filepath.Join(parent, filepath.Base(path)), err
	}
	return filepath.EvalSymlinks(path)
}

func (c Checker) checkDirectory(ctx context.Context, driver, path string) error {
	if err := c.checkPath(ctx, path); err != nil {
		return err
	}
	if driver == "btrfs" {
		var st unix.Statfs_t
		err := unix.Statfs(path, &st)
		if errors.Is(err, unix.ENOENT) {
			err = unix.Statfs(filepath.Dir(path), &st)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
		if uint32(st.Type) != unix.BTRFS_SUPER_MAGIC {
			return reject(path, "is not on btrfs; mount its disk, or choose driver dir")
		}
	}
	switch err := pooldir.Check(path, c.Pool); {
	case err == nil: // An earlier attempt was interrupted, or the pool was removed.
		return nil
	case !errors.Is(err, pooldir.ErrNoMark):
		return fmt.Errorf("%s: %w", path, err)
	}
	return cmp.Or(checkPermanent(path, c.DataDir), checkEmpty(path, "lost+found", pooldir.PoolFile+".tmp"))
}

// CheckFirst checks the directory of a new node's first pool, which root names on the machine. A
// pool that is there already is accepted, because its node may be joining again.
func CheckFirst(path, dataDir string) error {
	if target, err := resolve(path); isSystemDirectory(filepath.Clean(path)) || err == nil && isSystemDirectory(target) {
		return reject(path, "is a system directory; choose one below /srv or /mnt")
	}
	if _, err := os.Lstat(filepath.Join(path, pooldir.PoolFile)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return cmp.Or(checkPermanent(path, dataDir), checkEmpty(path, "lost+found", pooldir.PoolFile+".tmp"))
}

// checkPath checks where a directory is, and who can replace it.
func (c Checker) checkPath(ctx context.Context, path string) error {
	target, err := resolve(path)
	switch {
	case isSystemDirectory(path), err == nil && isSystemDirectory(target):
		return reject(path, "is a system directory; choose one below /srv or /mnt")
	case errors.Is(err, fs.ErrNotExist):
		return reject(path, "its parent or its target does not exist on the node; mount its disk, or create it")
	case err != nil:
		return reject(path, "%v", err)
	case target != path: // A link could point elsewhere at the next start.
		return reject(path, "has a symbolic link; name %s instead", target)
	}
	// Repositories and missing pools are not resolved, because storage that hangs must not block a new pool.
	taken := map[string]string{c.DataDir: "the data directory"}
	for name, location := range c.Repositories {
		if filepath.IsAbs(location) {
			taken[location] = "backup repository " + name
		}
	}
	for _, other := range c.Others {
		dir := other.Location
		if other.Driver == "zfs" && !other.IsMissing {
			if dir, _, err = c.readProperty(ctx, other.Location, "mountpoint"); err != nil {
				return err
			}
		}
		if !filepath.IsAbs(dir) {
			continue
		}
		if taken[dir] = "pool " + other.Name; other.IsMissing {
			continue
		}
		if target, err := resolve(dir); err == nil {
			taken[target] = taken[dir]
		}
	}
	for dir, owner := range taken {
		if Overlaps(dir, path) {
			return reject(path, "overlaps %s at %s; choose another directory", owner, dir)
		}
	}
	return c.checkAncestors(path)
}

// checkAncestors detects a pool or the data directory under another name, such as a bind mount. It
// also rejects a path that another user could redirect after the check.
func (c Checker) checkAncestors(path string) error {
	var data unix.Stat_t
	if err := unix.Stat(c.DataDir, &data); err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	for dir := path; dir != "/"; dir = filepath.Dir(dir) {
		var st unix.Stat_t
		switch err := unix.Stat(dir, &st); {
		case dir == path && errors.Is(err, unix.ENOENT):
			continue
		case err != nil:
			return fmt.Errorf("%s: %w", dir, err)
		case st.Mode&unix.S_IFMT != unix.S_IFDIR:
			return reject(dir, "is not a directory; name one that is empty or does not exist")
		case st.Dev == data.Dev && st.Ino == data.Ino:
			return reject(path, "overlaps the data directory at %s; choose another directory", dir)
		case st.Uid != 0 && int(st.Uid) != os.Geteuid(), st.Mode&unix.S_IWOTH != 0 && (dir == path || st.Mode&unix.S_ISVTX == 0):
			return reject(dir, "other users can change it; make the server's user its owner and only writer")
		case dir == path:
			continue
		}
		if _, err := os.Lstat(filepath.Join(dir, pooldir.PoolFile)); err == nil {
			return reject(path, "is inside the pool at %s; choose another directory", dir)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// checkEmpty accepts a directory that does not exist, or has only the ignored entries. An ignored
// directory must be empty itself.
func checkEmpty(path string, ignored ...string) error {
	dir, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer dir.Close()
	entries, err := dir.ReadDir(len(ignored) + 1)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	for _, entry := range entries {
		if !slices.Contains(ignored, entry.Name()) || entry.Type()&fs.ModeSymlink != 0 {
			return reject(path, "contains %q; choose an empty directory", entry.Name())
		}
		if entry.IsDir() {
			if err := checkEmpty(filepath.Join(path, entry.Name())); err != nil {
				return err
			}
		}
	}
	return nil
}
