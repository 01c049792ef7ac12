package dir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/pooldir"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// openTree opens a directory of the pool. It returns cairn.ErrInUse if another file system is
// mounted there.
func (o *op) openTree(path string) (*tree.Dir, error) {
	top, err := tree.Open(unix.AT_FDCWD, path)
	if err == nil && top.ID().Device != o.device {
		top.Release()
		return nil, fmt.Errorf("%s: another file system is mounted there: %w", path, cairn.ErrInUse)
	}
	return top, err
}

// copyTree copies the directory src to the new directory dst with tree.Copier, and assigns the copy
// to project p. The copy is not durable until the next syncFileSystem.
func (o *op) copyTree(src, dst string, p project) error {
	from, err := o.openTree(src)
	if err != nil {
		return err
	}
	defer from.Release()
	if err := o.runModifyingStep("copy directory", func() error { return mkdirInQuotaProject(dst, 0o700, p) }); err != nil {
		return err
	}
	to, err := o.openTree(dst)
	if err != nil {
		return err
	}
	defer to.Release()
	c := tree.Copier{Do: o.runModifyingStep, Reflink: o.reflink}
	if p != 0 {
		c.Made = func(dir *tree.Dir) error { return setQuotaProject(dir.FD(), ".", p) }
	}
	if err := c.Copy(o.ctx, from, to); err != nil {
		return fmt.Errorf("copy %s: %w", src, err)
	}
	return nil
}

// mirrorTree makes the existing directory dst equal to src with m. Each copy must fit into the
// space budget. The result is not durable until the next syncFileSystem.
func (o *op) mirrorTree(src, dst string, m tree.Mirror) error {
	from, err := o.openTree(src)
	if err != nil {
		return err
	}
	defer from.Release()
	to, err := o.openTree(dst)
	if err != nil {
		return err
	}
	defer to.Release()
	if m.Do, m.Reflink = o.runModifyingStep, o.reflink; !o.reflink {
		m.BeforeCopy = func(st *unix.Stat_t) error {
			return o.budget.Check(pooldir.Cost{Bytes: min(st.Size, st.Blocks*512), Inodes: 1})
		}
	}
	return m.Run(o.ctx, from, to)
}

// removeTree removes path with tree.Remove. A missing path is not an error.
func (o *op) removeTree(path string) error {
	var st unix.Stat_t
	if err := unix.Lstat(path, &st); errors.Is(err, unix.ENOENT) {
		return nil
	} else if err != nil {
		return &fs.PathError{Op: "lstat", Path: path, Err: err}
	}
	if tree.IsDir(&st) && st.Dev != o.device {
		return fmt.Errorf("%s: another file system is mounted there: %w", path, cairn.ErrInUse)
	}
	return tree.Remove(o.ctx, unix.AT_FDCWD, path, o.runModifyingStep)
}

// removeContents removes everything inside a directory.
func (o *op) removeContents(path string) error {
	top, err := o.openTree(path)
	if err != nil {
		return err
	}
	defer top.Release()
	return tree.Empty(o.ctx, top, o.runModifyingStep)
}

// apparentSize returns the sum of the apparent sizes of a tree's files, counting hard-linked files
// once.
func (o *op) apparentSize(path string) (int64, error) {
	size, err := tree.SizeOf(o.ctx, unix.AT_FDCWD, path)
	return size.Used, err
}

// mkdirInQuotaProject creates a directory and assigns it to project p.
func mkdirInQuotaProject(path string, mode fs.FileMode, p project) error {
	if err := os.Mkdir(path, mode); err != nil || p == 0 {
		return err
	}
	return setQuotaProject(unix.AT_FDCWD, path, p)
}
