package btrfs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/pooldir"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// mkdir creates a directory through runModifyingStep. It succeeds if the path exists.
func (o *op) mkdir(name, path string, mode fs.FileMode) error {
	err := o.runModifyingStep(name, func() error { return os.Mkdir(path, mode) })
	if errors.Is(err, os.ErrExist) {
		return nil
	}
	return err
}

// rename durably renames a path as one modifying step. It cannot move a read-only subvolume to
// another directory, because the kernel rejects that.
func (o *op) rename(name, from, to string) error {
	return o.runModifyingStep(name, func() error { return pooldir.Rename(from, to) })
}

// syncFS makes all writes to the file system durable and updates quotas and generations. It
// bypasses runModifyingStep, because it has no visible effect.
func (o *op) syncFS() error {
	if err := o.ctx.Err(); err != nil {
		return err
	}
	if err := unix.Syncfs(int(o.dir.Fd())); err != nil {
		return fmt.Errorf("syncfs: %w", err)
	}
	return nil
}

// pathExists reports whether path exists, without following symbolic links.
func pathExists(path string) (bool, error) {
	_, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// removePath removes the subvolume or directory at path, if it exists. A subvolume is removed
// atomically.
func (o *op) removePath(path string) error {
	kind, err := pathKind(path)
	switch {
	case err != nil || kind == kindAbsent:
		return err
	case kind == kindSubvolume:
		return o.deleteSubvolume(path)
	}
	if _, err := o.sumApparentFileSizes(path); err != nil {
		return err
	}
	return o.runModifyingStep("remove directory "+filepath.Base(path), func() error {
		if err := tree.Remove(o.ctx, unix.AT_FDCWD, path, tree.DoAlways); err != nil {
			return err
		}
		return pooldir.Sync(filepath.Dir(path))
	})
}

// sumApparentFileSizes sums the apparent sizes of the files in a tree, counting hard links once. It
// returns cairn.ErrInUse if the tree contains another subvolume or file system, which a copy would
// lose and a removal would destroy.
func (o *op) sumApparentFileSizes(root string) (int64, error) {
	var top unix.Stat_t
	if err := unix.Lstat(root, &top); err != nil {
		return 0, &fs.PathError{Op: "lstat", Path: root, Err: err}
	}
	var size tree.Size
	err := tree.Visit(o.ctx, unix.AT_FDCWD, root, func(n *tree.Node) error {
		if n.Stat.Dev != top.Dev {
			return fmt.Errorf("%s: is a nested subvolume or file system: %w", tree.Short(n.Path()), cairn.ErrInUse)
		}
		return size.Add(n)
	})
	return size.Used, err
}
