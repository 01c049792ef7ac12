package pools

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/drivers/record"
)

// ownFileSystem is the text in a pool's marker file that says that the pool has its own file
// system. The marker file is pools/<name> in the data directory. It is empty for other pools, and
// if an earlier release wrote it.
const ownFileSystem = "own file system\n"

// ownMountPoint replaces ownFileSystem if that file system is mounted at the pool's directory itself.
const ownMountPoint = "own mount point\n"

// markerText returns the contents of the marker file.
func markerText(mount cairn.PoolMount) string {
	return map[cairn.PoolMount]string{cairn.MountParent: ownFileSystem, cairn.MountDirectory: ownMountPoint}[mount]
}

func hasOwnFileSystem(mount cairn.PoolMount) bool { return markerText(mount) != "" }

// WasOpenedBefore reports whether this node has opened a pool of that name before, and whether the
// pool had its own file system. A node that lost its data directory and rejoined has no marker
// file. WasOpenedBefore then consults the pools that the cluster reported at the join. Otherwise
// the node would mistake an empty mount point for a new pool.
func WasOpenedBefore(dataDir, name string) (used, own bool, err error) {
	mount, err := readEarlierMount(dataDir, name)
	return mount != "", hasOwnFileSystem(mount), err
}

// readEarlierMount returns "" for a pool that the node has never opened, and cairn.MountNone if it
// does not know how the pool was mounted.
func readEarlierMount(dataDir, name string) (cairn.PoolMount, error) {
	switch data, err := os.ReadFile(filepath.Join(dataDir, "pools", name)); {
	case errors.Is(err, os.ErrNotExist):
	case err != nil:
		return "", err
	case string(data) == ownFileSystem:
		return cairn.MountParent, nil
	case string(data) == ownMountPoint:
		return cairn.MountDirectory, nil
	default:
		return cairn.MountNone, nil
	}
	id, err := cluster.DescribeIdentity(dataDir)
	if errors.Is(err, cairn.ErrNotFound) {
		return "", nil
	} else if err != nil {
		return "", err
	}
	if former := FindFormerPool(id, name); former != nil {
		return cmp.Or(former.Mount, cairn.MountNone), nil
	}
	return "", nil
}

// checkMounted returns an error if the pool had its own file system and nothing is mounted there. A
// pool in an empty mount point would fill the system disk.
func (p *Pool) checkMounted() error {
	old, err := readEarlierMount(p.dataDir, p.Config.Name)
	if err != nil || !hasOwnFileSystem(old) {
		return err
	}
	now, err := describeMount(p.Config.Path)
	if err != nil {
		return fmt.Errorf("inspect the new disk: %w: %w", err, cairn.ErrPrecondition)
	}
	// The parent of an empty mount point may be on a file system such as /srv or /var.
	if now != old && now != cairn.MountDirectory {
		return fmt.Errorf("nothing is mounted at %s; mount the new disk there first: %w", p.Config.Path, cairn.ErrPrecondition)
	}
	return nil
}

// Mount returns how the pool's disk was mounted when it was last opened, or "" if this process has
// not opened it.
func (p *Pool) Mount() cairn.PoolMount {
	mount, _ := p.mount.Load().(cairn.PoolMount)
	return mount
}

// ListOpenedBefore returns the names of the pools that this data directory has marker files for.
func ListOpenedBefore(dataDir string) (names []string, _ error) {
	entries, err := os.ReadDir(filepath.Join(dataDir, "pools"))
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	for _, entry := range entries {
		if !strings.HasPrefix(entry.Name(), ".") { // A crash can leave a temporary file.
			names = append(names, entry.Name())
		}
	}
	return names, err
}

// FindFormerPool returns the named pool among those that the node had before it rejoined, or nil.
func FindFormerPool(id *cluster.Identity, name string) *cairn.Pool {
	for i := range id.Pools {
		if id.Pools[i].Name == name {
			return &id.Pools[i]
		}
	}
	return nil
}

// recordUse writes the marker file which records that the pool has been initialized. If power
// fails before the file is written, the next start treats the pool as new, and may mistake an
// unmounted disk for an empty pool. The pool's shares are then reported as missing, but are not
// re-created empty.
func (p *Pool) recordUse() error {
	mount, err := describeMount(p.Config.Path)
	if err != nil {
		return fmt.Errorf("record the pool in the data directory: %w", err)
	}
	p.mount.Store(mount)
	dir, text := filepath.Join(p.dataDir, "pools"), markerText(mount)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("record the pool in the data directory: %w", err)
	}
	// Rewrite the marker file only if its content changes.
	path := filepath.Join(dir, p.Config.Name)
	old, readErr := os.ReadFile(path)
	if readErr == nil && string(old) == text {
		return nil
	}
	// The write is atomic, because an empty file would say that the pool is on the system disk.
	switch err := record.WriteFile(path, []byte(text), 0o600); {
	case err == nil:
	case readErr != nil || !errors.Is(err, unix.ENOSPC):
		return fmt.Errorf("record the pool in the data directory: %w", err)
	case p.Config.Logger != nil: // A full system disk must not make a known pool unavailable.
		p.Config.Logger.Warn("pool: cannot record how its disk is mounted; free space in the data directory, and restart the server",
			"pool", p.Config.Name, "error", err)
	}
	return nil
}

// describeMount returns how a pool at path is mounted now.
func describeMount(path string) (cairn.PoolMount, error) {
	if own, err := isOnOwnFileSystem(path); err != nil || !own {
		return cairn.MountNone, err
	}
	var stat unix.Statx_t
	switch err := unix.Statx(unix.AT_FDCWD, path, 0, 0, &stat); {
	case err != nil && !errors.Is(err, unix.ENOENT): // Opening a new pool creates the last directory.
		return "", fmt.Errorf("%s: %w", path, err)
	case stat.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0: // Linux sets it from 5.8 on.
		return cairn.MountDirectory, nil
	}
	return cairn.MountParent, nil
}

// isOnOwnFileSystem reports whether path is on a different file system than the root directory. It
// returns false for an empty path.
func isOnOwnFileSystem(path string) (bool, error) {
	if path == "" {
		return false, nil
	}
	var root, pool unix.Stat_t
	err := unix.Stat(path, &pool)
	if errors.Is(err, unix.ENOENT) { // Opening a new pool creates the last directory.
		path = filepath.Dir(filepath.Clean(path))
		err = unix.Stat(path, &pool)
	}
	if err := errors.Join(err, unix.Stat("/", &root)); err != nil {
		return false, fmt.Errorf("%s: %w", path, err)
	}
	return root.Dev != pool.Dev, nil
}
