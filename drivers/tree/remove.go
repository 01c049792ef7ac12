package tree

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

// Do is a hook that wraps each change to the file system. Its step argument names the change. The
// hook performs the change by calling the given function.
type Do func(step string, change func() error) error

// DoUntilCancelled returns a Do that performs changes until ctx is done.
func DoUntilCancelled(ctx context.Context) Do {
	return func(_ string, change func() error) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		return change()
	}
}

// DoAlways is a Do hook that performs every file system change unconditionally.
func DoAlways(_ string, change func() error) error { return change() }

// Remove recursively removes a file or directory. The name is relative to the directory descriptor
// "at", which may be unix.AT_FDCWD. It succeeds if the entry does not exist, and adds the
// permissions needed to empty directories. It returns cairn.ErrInUse if another file system is
// mounted inside the tree.
func Remove(ctx context.Context, at int, name string, do Do) error {
	st, err := lstatat(at, name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case !IsDir(&st):
		return do("remove file", func() error { return unlink(at, name, 0) })
	}
	r := &removal{do: do, device: st.Dev}
	if err := r.ensureOwnerAccess(at, name, &st); err != nil {
		return err
	}
	top, err := Open(at, name)
	if err != nil {
		return err
	}
	defer top.Release()
	if err := Walk(ctx, top, r); err != nil {
		return err
	}
	return do("remove directory", func() error { return unlink(at, name, unix.AT_REMOVEDIR) })
}

// Empty removes all entries of a directory.
func Empty(ctx context.Context, top *Dir, do Do) error {
	return Walk(ctx, top, &removal{do: do, device: top.id.Device})
}

// removal is a Visitor that removes every entry.
type removal struct {
	do     Do
	device uint64
}

func (r *removal) Visit(n *Node) (into bool, err error) {
	if !IsDir(&n.Stat) {
		return false, r.do("remove file", func() error { return unlink(n.Dir.fd, n.Name, 0) })
	}
	if n.Stat.Dev != r.device {
		return false, mountPointError(n)
	}
	return true, r.ensureOwnerAccess(n.Dir.fd, n.Name, &n.Stat)
}

// ensureOwnerAccess gives the owner permission to list and modify a directory.
func (r *removal) ensureOwnerAccess(at int, name string, st *unix.Stat_t) error {
	if st.Mode&0o700 == 0o700 {
		return nil
	}
	return r.do("make removable", func() error {
		fd, err := openat(at, name, unix.O_PATH|unix.O_DIRECTORY, 0)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		// Change the mode through /proc/self/fd, because the directory's name could be replaced by
		// a symbolic link meanwhile.
		return os.Chmod(fmt.Sprintf("/proc/self/fd/%d", fd), 0o700)
	})
}

func (r *removal) Enter(string, *Dir, []string) error { return nil }

func (r *removal) Leave(n *Node) error {
	return r.do("remove directory", func() error { return unlink(n.Dir.fd, n.Name, unix.AT_REMOVEDIR) })
}

func unlink(at int, name string, flags int) error {
	if err := unix.Unlinkat(at, name, flags); err != nil && !errors.Is(err, unix.ENOENT) {
		return &fs.PathError{Op: "remove", Path: name, Err: err}
	}
	return nil
}

func mountPointError(n *Node) error {
	return fmt.Errorf("%s: another file system is mounted there: %w", Short(n.Path()), cairn.ErrInUse)
}
