package sim

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// controlDir is the directory through which a file system's snapshots are accessed.
const controlDir = ".zfs"

// storeDirFor returns the directory that holds a dataset's unmounted contents as "data", and its
// snapshots as "snapshot/<name>".
func (z *ZFS) storeDirFor(d *dataset) string {
	return filepath.Join(z.hidden, strconv.FormatUint(d.object, 10))
}

func (d *dataset) createStoreDir() error {
	return errors.Join(os.MkdirAll(filepath.Join(d.storeDir, "snapshot"), 0o755), os.Mkdir(filepath.Join(d.storeDir, "data"), 0o755))
}

// contentsDir returns the directory that currently holds the dataset's files.
func (d *dataset) contentsDir() string {
	if d.mountedAt != "" {
		return d.mountedAt
	}
	return filepath.Join(d.storeDir, "data")
}

func (s *snapshot) contentsDir() string { return filepath.Join(s.dataset.storeDir, "snapshot", s.name) }

// mountpoint returns the configured mount point of d, or "" for none and legacy.
func (z *ZFS) mountpoint(d *dataset) string {
	at := z.lookupProperty(entity{dataset: d}, "mountpoint").value
	if !filepath.IsAbs(at) {
		return ""
	}
	return at
}

// autoMount mounts d if zfs would mount it automatically.
func (z *ZFS) autoMount(d *dataset) error {
	if d.mountedAt != "" || d.incomplete || z.mountpoint(d) == "" || z.lookupProperty(entity{dataset: d}, "canmount").value != "on" || d.isKeyUnavailable() {
		return nil
	}
	return z.mount(d)
}

// mount moves the contents to the mountpoint.
func (z *ZFS) mount(d *dataset) error {
	at := z.mountpoint(d)
	if !strings.HasPrefix(at, z.dir+"/") {
		return notSimulatedError("mountpoint %s of %s outside of %s", at, d.name, z.dir)
	}
	if err := os.MkdirAll(at, 0o755); err != nil {
		return err
	}
	// Remove the mount point. That fails unless it is empty, and the simulator cannot mount over
	// files.
	if err := os.Remove(at); err != nil {
		return notSimulatedError("mount of %s over what is in %s: %w", d.name, at, err)
	}
	if err := os.Rename(d.contentsDir(), at); err != nil {
		return err
	}
	d.mountedAt = at
	return z.createDotZFSLink(d)
}

// unmount moves the contents to the storage directory and leaves an empty mount point. No other
// dataset may be mounted below d.
func (z *ZFS) unmount(d *dataset) error {
	if d.mountedAt == "" {
		return nil
	}
	at := d.mountedAt
	if err := preserveModTime(at, func() error { return removeDotZFSLink(at) }); err != nil {
		return err
	}
	if err := os.Rename(at, filepath.Join(d.storeDir, "data")); err != nil {
		return err
	}
	d.mountedAt = ""
	return os.Mkdir(at, 0o755)
}

// mountsBelow returns the file systems mounted at or below d's mount point, deepest first and d
// last.
func (z *ZFS) mountsBelow(d *dataset) []*dataset {
	var all []*dataset
	for _, other := range z.datasets {
		if other.mountedAt != "" && (other == d || strings.HasPrefix(other.mountedAt, d.mountedAt+"/")) {
			all = append(all, other)
		}
	}
	slices.SortFunc(all, func(a, b *dataset) int { return strings.Compare(b.mountedAt, a.mountedAt) })
	return all
}

// restoreDotZFSLinks re-creates the .zfs link of every mounted file system. Tests that empty a
// file system remove the link.
func (z *ZFS) restoreDotZFSLinks() error {
	for _, d := range z.datasets {
		if d.mountedAt != "" {
			if err := z.createDotZFSLink(d); err != nil {
				return err
			}
		}
	}
	return nil
}

func (z *ZFS) createDotZFSLink(d *dataset) error {
	at := filepath.Join(d.mountedAt, controlDir)
	if _, err := os.Lstat(at); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return preserveModTime(d.mountedAt, func() error { return os.Symlink(d.storeDir, at) })
}

func removeDotZFSLink(dir string) error {
	err := os.Remove(filepath.Join(dir, controlDir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// preserveModTime runs change, which adds or removes an entry of dir, and then restores dir's
// modification time.
func preserveModTime(dir string, change func() error) error {
	info, err := os.Stat(dir)
	if err != nil {
		return err
	}
	return errors.Join(change(), os.Chtimes(dir, time.Time{}, info.ModTime()))
}

// removeMountpoint removes an unused mount point if it is empty.
func removeMountpoint(at string) {
	_ = os.Remove(at) // Like zfs, leave a non-empty directory in place.
}

// newContentsFilter returns a filter for paths that are not part of d's contents: its .zfs link and
// nested mounts. A copy gets an empty directory in place of each nested mount.
func (z *ZFS) newContentsFilter(d *dataset) func(path string) (skipped, mounted bool) {
	mounts := make(map[string]bool)
	for _, other := range z.datasets {
		if other != d && other.mountedAt != "" {
			mounts[other.mountedAt] = true
		}
	}
	root := d.contentsDir()
	return func(path string) (skipped, mounted bool) {
		return path == filepath.Join(root, controlDir) || mounts[path], mounts[path]
	}
}

// replaceContents replaces the contents of a file system with a copy of the tree at src.
func (z *ZFS) replaceContents(d *dataset, src string) error {
	mounted := z.mountsBelow(d)
	if d.mountedAt == "" {
		mounted = nil
	}
	for _, m := range mounted {
		if err := z.unmount(m); err != nil {
			return err
		}
	}
	data := filepath.Join(d.storeDir, "data")
	if err := removeTree(data); err != nil {
		return err
	}
	if err := copyTree(src, data, skipNothing); err != nil {
		return err
	}
	for _, m := range reversedCopy(mounted) {
		if err := z.mount(m); err != nil {
			return fmt.Errorf("sim: mount again: %w", err)
		}
	}
	var err error
	d.last, err = z.scanDatasetFileMetadata(d)
	return err
}

// deleteDataset unmounts a file system and removes its metadata and all its files.
func (z *ZFS) deleteDataset(d *dataset) error {
	if err := z.unmount(d); err != nil {
		return err
	}
	if at := z.mountpoint(d); at != "" {
		removeMountpoint(at)
	}
	delete(z.datasets, d.name)
	return removeTree(d.storeDir)
}
