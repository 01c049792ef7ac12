package webdav

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// copier copies a file or tree of a share into the staging directory. Symbolic links are copied as
// links. Each hard link becomes a separate file.
type copier struct {
	ctx       context.Context
	disk      disk
	recursive bool // whether to copy the contents of directories
	space     *reservation
	isTree    bool
	cursor    *tree.Cursor // current directory in the copy
	dirAttrs  []attributes // attributes of the source directories, from the top to the current one
}

func (c *copier) copyEntry(from, to entry) error {
	var st unix.Stat_t
	if err := unix.Fstatat(int(from.dir.Fd()), from.name, &st, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return &fs.PathError{Op: "lstat", Path: from.name, Err: err}
	}
	if !tree.IsDir(&st) {
		return c.copyNonDir(int(from.dir.Fd()), from.name, int(to.dir.Fd()), to.name, &st)
	}
	c.isTree = true
	if err := unix.Mkdirat(int(to.dir.Fd()), to.name, 0o700); err != nil {
		return &fs.PathError{Op: "mkdir", Path: to.name, Err: err}
	}
	source, err := tree.Open(int(from.dir.Fd()), from.name)
	if err != nil {
		return err
	}
	defer source.Release()
	target, err := tree.Open(int(to.dir.Fd()), to.name)
	if err != nil {
		return err
	}
	defer target.Release()
	c.cursor = tree.NewCursor(target)
	defer c.cursor.Close()
	if c.recursive {
		err = tree.Walk(c.ctx, source, c)
	} else {
		err = c.pushDirAttributes(source)
	}
	if err != nil {
		return err
	}
	return c.popDirAttributes()
}

// Visit implements tree.Visitor.
func (c *copier) Visit(n *tree.Node) (into bool, err error) {
	if tree.IsDir(&n.Stat) {
		return true, nil
	}
	return false, c.copyNonDir(n.Dir.FD(), n.Name, c.cursor.Dir().FD(), n.Name, &n.Stat)
}

// Enter implements tree.Visitor.
func (c *copier) Enter(name string, dir *tree.Dir, _ []string) error {
	if len(c.dirAttrs) > 0 { // The top directory already exists.
		if err := unix.Mkdirat(c.cursor.Dir().FD(), name, 0o700); err != nil {
			return &fs.PathError{Op: "mkdir", Path: name, Err: err}
		}
		if err := c.cursor.Down(name); err != nil {
			return err
		}
	}
	return c.pushDirAttributes(dir)
}

// Leave implements tree.Visitor.
func (c *copier) Leave(*tree.Node) error {
	if err := c.popDirAttributes(); err != nil {
		return err
	}
	return c.cursor.Up()
}

// pushDirAttributes saves the attributes of a source directory on a stack. They are applied to the
// directory's copy after its contents have been copied.
func (c *copier) pushDirAttributes(dir *tree.Dir) error {
	file, err := tree.OpenFile(dir.FD(), ".", os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	attrs, err := readAttributes(file)
	if err != nil {
		return err
	}
	// Give the owner full access, so that the server can remove the copied directory.
	attrs.mode |= 0o700
	c.dirAttrs = append(c.dirAttrs, attrs)
	return c.space.reserveEntryOverhead(dirCost + propertiesOverhead(len(attrs.extended[propertiesAttribute])))
}

// popDirAttributes applies the saved attributes to the current directory of the copy.
func (c *copier) popDirAttributes() error {
	file, err := tree.OpenFile(c.cursor.Dir().FD(), ".", os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	last := len(c.dirAttrs) - 1
	attrs := c.dirAttrs[last]
	c.dirAttrs = c.dirAttrs[:last]
	return attrs.applyTo(file)
}

// copyNonDir copies a regular file or symbolic link.
func (c *copier) copyNonDir(from int, name string, to int, as string, st *unix.Stat_t) error {
	switch {
	case tree.IsFile(st):
		return c.copyFile(from, name, to, as)
	case st.Mode&unix.S_IFMT != unix.S_IFLNK:
		return errNotAFile()
	}
	target, err := tree.Readlink(from, name)
	if err != nil {
		return err
	}
	if strings.HasPrefix(name, lockNamePrefix) && strings.HasPrefix(target, lockTargetPrefix) {
		return nil // Skip the symbolic links that store WebDAV locks.
	}
	if err := c.space.reserveEntryOverhead(dirCost); err != nil {
		return err
	}
	if err := unix.Symlinkat(target, to, as); err != nil {
		return &fs.PathError{Op: "symlink", Path: as, Err: err}
	}
	return nil
}

// copyFile copies a regular file, up to the size that it has when opened. Holes are preserved, but
// count against the share's size because clients may write into them.
func (c *copier) copyFile(from int, name string, to int, as string) error {
	in, err := tree.OpenFile(from, name, os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer in.Close()
	info, err := in.Stat()
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return errNotAFile()
	}
	attrs, err := readAttributes(in)
	if err != nil {
		return err
	}
	if err := c.space.grow(info.Size()); err != nil {
		return err
	}
	if err := c.space.reserveEntryOverhead(nameCost + blockPadding(info.Size()) + propertiesOverhead(len(attrs.extended[propertiesAttribute]))); err != nil {
		return err
	}
	out, err := tree.OpenFile(to, as, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	err = tree.CopyData(c.ctx, out, in, info.Size(), true)
	// failpoint: file-copied
	if err == nil {
		err = attrs.applyTo(out)
	}
	return errors.Join(err, out.Close())
}

// inheritAttributesAndSync gives the staged copy en the attributes of the destination that it will
// replace, and makes the copy durable. It returns the destination's version. A tree is flushed with
// one syncfs call, which is faster than one fsync per file.
func (c *copier) inheritAttributesAndSync(en, dest entry) (version, error) {
	found, err := en.lstat()
	if err != nil || !found.isFileOrDir() {
		return version{}, err // A symbolic link has no contents or attributes to flush.
	}
	file, err := en.open()
	if err != nil {
		return version{}, err
	}
	defer file.Close()
	old, err := dest.copyAttributesTo(file)
	if err != nil {
		return version{}, err
	}
	sync := c.disk.sync
	if c.isTree {
		// failpoint: tree-copied
		sync = c.disk.syncAll
	}
	if err := sync(file); err != nil {
		return version{}, fmt.Errorf("sync copy: %w", err)
	}
	return old, nil
}
