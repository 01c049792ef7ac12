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

// copier copies a file or tree of a share into its staging directory. Of links it copies what they say, and each name of a file becomes a
// file of its own.
type copier struct {
	ctx    context.Context
	disk   disk
	deep   bool // with what is in a directory
	room   *reservation
	isTree bool
	at     *tree.Cursor // where the walk is in the copy
	had    []attributes // of the directories from the top to there
}

func (c *copier) copy(from, to entry) error {
	var st unix.Stat_t
	if err := unix.Fstatat(int(from.dir.Fd()), from.name, &st, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return &fs.PathError{Op: "lstat", Path: from.name, Err: err}
	}
	if !tree.IsDir(&st) {
		return c.copyOne(int(from.dir.Fd()), from.name, int(to.dir.Fd()), to.name, &st)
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
	c.at = tree.NewCursor(target)
	defer c.at.Close()
	if c.deep {
		err = tree.Walk(c.ctx, source, c)
	} else {
		err = c.remember(source)
	}
	if err != nil {
		return err
	}
	return c.complete()
}

// Visit implements tree.Visitor.
func (c *copier) Visit(n *tree.Node) (into bool, err error) {
	if tree.IsDir(&n.Stat) {
		return true, nil
	}
	return false, c.copyOne(n.Dir.FD(), n.Name, c.at.Dir().FD(), n.Name, &n.Stat)
}

// Enter implements tree.Visitor.
func (c *copier) Enter(name string, dir *tree.Dir, _ []string) error {
	if len(c.had) > 0 { // the top is there
		if err := unix.Mkdirat(c.at.Dir().FD(), name, 0o700); err != nil {
			return &fs.PathError{Op: "mkdir", Path: name, Err: err}
		}
		if err := c.at.Down(name); err != nil {
			return err
		}
	}
	return c.remember(dir)
}

// Leave implements tree.Visitor.
func (c *copier) Leave(*tree.Node) error {
	if err := c.complete(); err != nil {
		return err
	}
	return c.at.Up()
}

// remember keeps what the copy of a directory gets when all is in it.
func (c *copier) remember(dir *tree.Dir) error {
	file, err := tree.OpenFile(dir.FD(), ".", os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	had, err := attributesOf(file)
	if err != nil {
		return err
	}
	had.mode |= 0o700 // so that the server can remove it again
	c.had = append(c.had, had)
	return c.room.addEntry(dirCost + propertiesCost(len(had.extended[propertiesAttribute])))
}

// complete gives the directory where the walk is in the copy what the original had.
func (c *copier) complete() error {
	file, err := tree.OpenFile(c.at.Dir().FD(), ".", os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	last := len(c.had) - 1
	had := c.had[last]
	c.had = c.had[:last]
	return had.giveTo(file)
}

// copyOne copies what is no directory.
func (c *copier) copyOne(from int, name string, to int, as string, st *unix.Stat_t) error {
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
	if strings.HasPrefix(name, lockLink) && strings.HasPrefix(target, lockMark) {
		return nil // a copy is not locked
	}
	if err := c.room.addEntry(dirCost); err != nil {
		return err
	}
	if err := unix.Symlinkat(target, to, as); err != nil {
		return &fs.PathError{Op: "symlink", Path: as, Err: err}
	}
	return nil
}

// copyFile copies what the file holds when it is opened. Its holes stay holes, and cost room: clients may write into them.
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
	had, err := attributesOf(in)
	if err != nil {
		return err
	}
	if err := c.room.grow(info.Size()); err != nil {
		return err
	}
	if err := c.room.addEntry(nameCost + slack(info.Size()) + propertiesCost(len(had.extended[propertiesAttribute]))); err != nil {
		return err
	}
	out, err := tree.OpenFile(to, as, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	err = tree.CopyData(c.ctx, out, in, info.Size(), true)
	// failpoint: file-copied
	if err == nil {
		err = had.giveTo(out)
	}
	return errors.Join(err, out.Close())
}

// finish gives the copy the attributes of what it will replace, of which it returns the version, and makes it durable, a tree by one call
// for the whole file system: one for each of its files would take longer.
func (c *copier) finish(en, dest entry) (version, error) {
	found, err := en.status()
	if err != nil || !found.plain() {
		return version{}, err // a symbolic link has only its name
	}
	file, err := en.open()
	if err != nil {
		return version{}, err
	}
	defer file.Close()
	old, _, err := dest.succeed(file)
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
