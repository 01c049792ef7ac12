package pools

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
)

// ownFileSystem is the text in a pool's marker file that says that the pool has its own file
// system. The marker file is pools/<name> in the data directory. It is empty for other pools, and
// if an earlier release wrote it.
const ownFileSystem = "own file system\n"

// ownMountPoint replaces ownFileSystem if that file system is mounted at the pool's directory itself.
const ownMountPoint = "own mount point\n"

// WasOpenedBefore reports whether this node has opened a pool of that name before, and whether the
// pool had its own file system. A node that lost its data directory and rejoined has no marker
// file. WasOpenedBefore then consults the pools that the cluster reported at the join. Otherwise
// the node would mistake an empty mount point for a new pool.
func WasOpenedBefore(dataDir, name string) (used, own bool, err error) {
	old, err := readEarlierUse(dataDir, name)
	return old.hasMarker || old.former != nil, old.hadOwnFileSystem(), err
}

// earlierUse is what a node knows about a pool from before its start.
type earlierUse struct {
	hasMarker bool
	marker    string
	former    *cairn.Pool // the cluster's record at the rejoin; nil if there is a marker file
}

func (u earlierUse) hadOwnFileSystem() bool {
	return u.marker == ownFileSystem || u.marker == ownMountPoint
}

func readEarlierUse(dataDir, name string) (earlierUse, error) {
	data, err := os.ReadFile(filepath.Join(dataDir, "pools", name))
	if !errors.Is(err, os.ErrNotExist) {
		return earlierUse{hasMarker: err == nil, marker: string(data)}, err
	}
	id, err := cluster.DescribeIdentity(dataDir)
	switch {
	case errors.Is(err, cairn.ErrNotFound):
		return earlierUse{}, nil
	case err != nil:
		return earlierUse{}, err
	}
	return earlierUse{former: FindFormerPool(id, name)}, nil
}

// checkMounted returns an error if the pool had its own disk, and nothing is mounted at path. A pool
// in an empty mount point would fill the system disk.
func (u earlierUse) checkMounted(path string) error {
	if path == "" || u.former == nil && !u.hadOwnFileSystem() {
		return nil
	}
	now, err := describeMount(path)
	if err != nil {
		return fmt.Errorf("inspect the new disk: %w: %w", err, cairn.ErrPrecondition)
	}
	// The parent of an empty mount point may be on a file system such as /srv or /var.
	needsMountPoint := u.marker == ownMountPoint || u.former != nil && u.former.Storage.UUID != ""
	switch {
	case needsMountPoint && now != ownMountPoint, u.hadOwnFileSystem() && now == "":
		return fmt.Errorf("nothing is mounted at %s; mount the new disk there first: %w", path, cairn.ErrPrecondition)
	case u.former != nil && now == "":
		return checkFitsSystemDisk(path, u.former.Total)
	}
	return nil
}

// checkFitsSystemDisk rejects a pool that was much larger than the system disk. The cluster does not
// record whether a pool had its own disk, and a reinstalled system may have a somewhat smaller one.
func checkFitsSystemDisk(path string, total int64) error {
	var space unix.Statfs_t
	if err := unix.Statfs("/", &space); err != nil {
		return fmt.Errorf("inspect the system disk: %w", err)
	}
	if size := int64(space.Blocks) * space.Bsize; total/2 > size {
		return fmt.Errorf("it had %s, but %s is on the system disk, which has %s; mount the new disk there first: %w",
			cairn.FormatSize(total), path, cairn.FormatSize(size), cairn.ErrPrecondition)
	}
	return nil
}

// ListOpenedBefore returns the names of the pools that this data directory has marker files for.
func ListOpenedBefore(dataDir string) (names []string, _ error) {
	entries, err := os.ReadDir(filepath.Join(dataDir, "pools"))
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	for _, entry := range entries {
		names = append(names, entry.Name())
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

// recordPoolUsed writes the marker file which records that the pool has been initialized. If power
// fails before the file is written, the next start treats the pool as new, and may mistake an
// unmounted disk for an empty pool. The pool's shares are then reported as missing, but are not
// re-created empty.
func recordPoolUsed(dataDir string, config Config) error {
	text, err := describeMount(config.Path)
	if err != nil {
		return fmt.Errorf("record the pool in the data directory: %w", err)
	}
	dir := filepath.Join(dataDir, "pools")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("record the pool in the data directory: %w", err)
	}
	// Rewrite the marker file only if its content changes. Ignore a rewrite that fails on a full
	// system disk, so that the pool stays available.
	path := filepath.Join(dir, config.Name)
	old, readErr := os.ReadFile(path)
	if readErr == nil && string(old) == text {
		return nil
	}
	err = os.WriteFile(path, []byte(text), 0o600)
	if err != nil && (readErr != nil || !errors.Is(err, unix.ENOSPC)) {
		return fmt.Errorf("record the pool in the data directory: %w", err)
	}
	return nil
}

// describeMount returns the text of the marker file for a pool at path.
func describeMount(path string) (string, error) {
	if own, err := isOnOwnFileSystem(path); err != nil || !own {
		return "", err
	}
	var stat unix.Statx_t
	switch err := unix.Statx(unix.AT_FDCWD, path, 0, 0, &stat); {
	case err != nil && !errors.Is(err, unix.ENOENT): // Opening a new pool creates the last directory.
		return "", fmt.Errorf("%s: %w", path, err)
	case stat.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0: // Linux sets it from 5.8 on.
		return ownMountPoint, nil
	}
	return ownFileSystem, nil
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
