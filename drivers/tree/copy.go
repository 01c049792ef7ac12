package tree

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// copyWorkers is the number of files copied concurrently. Copying a small file costs a dozen system
// calls and little bandwidth. Slightly more workers than disks or cores therefore keep the machine
// busy.
const copyWorkers = 8

// Copier copies directory trees. It preserves contents, modes, owners (if privileged), times,
// symbolic links, hard links within the tree, extended attributes and holes.
type Copier struct {
	// Do wraps each change to the file system. It is called concurrently.
	Do Do
	// Made, if set, is called for each new directory while it is still empty.
	Made func(*Dir) error
	// Reflink is set if the file system can share blocks between files.
	Reflink bool
}

// Copy copies the contents and attributes of from into the empty directory to. It does not sync. It
// returns cairn.ErrInUse if another file system is mounted inside the tree.
func (c Copier) Copy(ctx context.Context, from, to *Dir) error {
	group, ctx := errgroup.WithContext(ctx)
	run := &copyOp{Copier: c, ctx: ctx, from: from, to: to, at: NewCursor(to), files: make(chan fileCopy, 4*copyWorkers), firstLinks: make(map[ID]*Path)}
	defer run.at.Close()
	for range copyWorkers {
		group.Go(run.copyQueuedFiles)
	}
	group.Go(func() error {
		defer close(run.files)
		return run.walkSource()
	})
	err := group.Wait()
	for left := range run.files {
		left.releaseDirs()
	}
	return err
}

// copyOp is the state of one Copy call.
type copyOp struct {
	Copier
	ctx        context.Context
	from, to   *Dir
	at         *Cursor     // current position in the destination tree
	current    *pendingDir // directory that the walk is currently in
	next       unix.Stat_t
	files      chan fileCopy
	firstLinks map[ID]*Path // first destination path of each file with several hard links
}

// pendingDir is a directory that is being copied. Creating entries changes its times, so its
// attributes are set only after all entries exist.
type pendingDir struct {
	parent     *pendingDir
	path       *Path
	stat       unix.Stat_t
	attributes map[string][]byte
	refs       atomic.Int64 // number of files still being copied into the directory, plus one for the walk
}

// fileCopy is a job to copy one regular file. If created is set, the destination already exists and
// is empty.
type fileCopy struct {
	name     string
	in       *pendingDir
	from, to *Dir
	created  bool
}

func (f fileCopy) releaseDirs() {
	f.from.Release()
	f.to.Release()
}

func (c *copyOp) walkSource() error {
	if err := unix.Fstat(c.from.fd, &c.next); err != nil {
		return fmt.Errorf("stat: %w", err)
	}
	if err := Walk(c.ctx, c.from, c); err != nil {
		return err
	}
	return c.releaseDirAndSetAttrsIfLast(c.current, c.to)
}

// Visit implements Visitor. It queues regular files for the workers and copies all other entries
// itself.
func (c *copyOp) Visit(n *Node) (into bool, err error) {
	if IsDir(&n.Stat) {
		if n.Stat.Dev != c.from.id.Device {
			return false, mountPointError(n)
		}
		c.next = n.Stat
		return true, nil
	}
	if n.Stat.Nlink > 1 {
		if first, seen := c.firstLinks[IDOf(&n.Stat)]; seen {
			return false, c.Do("copy link", func() error { return linkToCopy(c.to, first, c.at.Dir(), n.Name) })
		}
		c.firstLinks[IDOf(&n.Stat)] = c.current.path.Below(n.Name)
	}
	if !IsFile(&n.Stat) {
		return false, c.Do("copy special file", func() error { return copySpecial(n, c.at.Dir()) })
	}
	job := fileCopy{name: n.Name, in: c.current, created: n.Stat.Nlink > 1}
	if job.created { // Create the file now, so that later hard links can refer to it.
		if err := c.Do("copy file", func() error { return createEmptyFile(c.at.Dir(), n.Name) }); err != nil {
			return false, err
		}
	}
	c.current.refs.Add(1)
	job.from, job.to = n.Dir.Hold(), c.at.Dir().Hold()
	select {
	case c.files <- job:
		return false, nil
	case <-c.ctx.Done():
		job.releaseDirs()
		return false, c.ctx.Err()
	}
}

func (c *copyOp) createAndEnterDir(name string) error {
	if err := unix.Mkdirat(c.at.Dir().fd, name, 0o700); err != nil {
		return fmt.Errorf("make directory %s: %w", name, err)
	}
	if err := c.at.Down(name); err != nil || c.Made == nil {
		return err
	}
	return c.Made(c.at.Dir())
}

// Enter implements Visitor.
func (c *copyOp) Enter(name string, dir *Dir, _ []string) error {
	path := &Path{}
	if c.current != nil { // Create only subdirectories, because the destination's root already exists.
		path = c.current.path.Below(name)
		if err := c.Do("copy directory", func() error { return c.createAndEnterDir(name) }); err != nil {
			return err
		}
	}
	attributes, err := Attributes(dir.fd)
	if err != nil {
		return fmt.Errorf("extended attributes of %s: %w", name, err)
	}
	c.current = &pendingDir{parent: c.current, path: path, stat: c.next, attributes: attributes}
	c.current.refs.Store(1)
	return nil
}

// Leave implements Visitor.
func (c *copyOp) Leave(*Node) error {
	if err := c.releaseDirAndSetAttrsIfLast(c.current, c.at.Dir()); err != nil {
		return err
	}
	c.current = c.current.parent
	return c.at.Up()
}

// releaseDirAndSetAttrsIfLast drops one reference to a directory, and sets its attributes if that
// was the last.
func (c *copyOp) releaseDirAndSetAttrsIfLast(d *pendingDir, to *Dir) error {
	if d.refs.Add(-1) > 0 {
		return nil
	}
	return c.Do("finish directory", func() error {
		if err := SetAttributes(to.fd, &d.stat, d.attributes); err != nil {
			return fmt.Errorf("directory %s: %w", Short(d.path.String()), err)
		}
		return nil
	})
}

// linkToCopy creates name in the directory "in" as a hard link to a file that was already copied to
// the path first below top.
func linkToCopy(top *Dir, first *Path, in *Dir, name string) error {
	dir, err := top.Reach(first.Above.Names())
	if err != nil {
		return err
	}
	defer dir.Release()
	if err := unix.Linkat(dir.fd, first.Name, in.fd, name, 0); err != nil {
		return fmt.Errorf("link %s: %w", name, err)
	}
	return nil
}

func createEmptyFile(in *Dir, name string) error {
	file, err := OpenFile(in.fd, name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	return file.Close()
}

func (c *copyOp) copyQueuedFiles() error {
	for f := range c.files {
		err := c.Do("copy file", func() error { return copyFile(c.ctx, f, c.Reflink) })
		if err != nil {
			err = fmt.Errorf("%s: %w", Short(f.in.path.Below(f.name).String()), err)
		} else {
			err = c.releaseDirAndSetAttrsIfLast(f.in, f.to)
		}
		f.releaseDirs()
		if err != nil {
			return err
		}
	}
	return nil
}

func copyFile(ctx context.Context, f fileCopy, reflink bool) (err error) {
	in, err := OpenFile(f.from.fd, f.name, os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer in.Close()
	var st unix.Stat_t
	if err := unix.Fstat(int(in.Fd()), &st); err != nil {
		return fmt.Errorf("stat: %w", err)
	}
	if !IsFile(&st) {
		return fmt.Errorf("is no longer a regular file: %w", fs.ErrNotExist)
	}
	flags := os.O_WRONLY
	if !f.created {
		flags |= os.O_CREATE | os.O_EXCL
	}
	out, err := OpenFile(f.to.fd, f.name, flags, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	return copyOpenFile(ctx, out, in, &st, reflink)
}

func copyOpenFile(ctx context.Context, out, in *os.File, st *unix.Stat_t, reflink bool) error {
	if err := CopyData(ctx, out, in, st.Size, reflink); err != nil {
		return err
	}
	attributes, err := Attributes(int(in.Fd()))
	if err != nil {
		return fmt.Errorf("extended attributes: %w", err)
	}
	return SetAttributes(int(out.Fd()), st, attributes)
}

// copySpecial copies a symbolic link, FIFO, socket or device. It fails if the entry cannot be
// created, such as a device without privileges, because a copy must not silently omit anything.
func copySpecial(n *Node, to *Dir) error {
	if n.Stat.Mode&unix.S_IFMT != unix.S_IFLNK {
		acl, err := n.Dir.readACL(n.Name)
		if err != nil {
			return err
		}
		if err := to.MakeSpecial(n.Name, &n.Stat); err != nil || acl == nil {
			return err
		}
		return os.NewSyscallError("set the access list", unix.Lsetxattr(to.procPath(n.Name), accessACL, acl, 0))
	}
	target, err := Readlink(n.Dir.fd, n.Name)
	if err != nil {
		return err
	}
	return to.MakeLink(n.Name, target, &n.Stat)
}
