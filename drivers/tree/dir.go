// Package tree reads, copies and removes untrusted directory trees, regardless of their depth and
// of concurrent changes.
//
// It never resolves a multi-component path inside a tree. The kernel rejects paths longer than
// 4,096 bytes, but directories can be nested more deeply, and a path component can be replaced by a
// symbolic link between two uses. Every entry is accessed relative to an open directory, symbolic
// links are never followed, few directories are open at a time, and no function is recursive.
//
// The package does not know about pools, replicas or clients.
package tree

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// ClockTick is an upper bound on the granularity of file timestamps. Two writes that are further
// apart have different change times.
const ClockTick = 50 * time.Millisecond

// ID uniquely identifies a file or directory on this machine.
type ID struct{ Device, Inode uint64 }

// IDOf returns the ID of the file that st describes.
func IDOf(st *unix.Stat_t) ID { return ID{st.Dev, st.Ino} }

// Dir is a reference-counted open directory. Open and Hold each add a reference, and Release drops
// one. The last Release closes the directory.
type Dir struct {
	fd      int
	id      ID
	holders atomic.Int32
}

// Open opens the named directory relative to the descriptor at, which may be unix.AT_FDCWD. It
// fails on a symbolic link.
func Open(at int, name string) (*Dir, error) {
	fd, err := openat(at, name, unix.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return nil, errors.Join(&fs.PathError{Op: "stat", Path: name, Err: err}, unix.Close(fd))
	}
	d := &Dir{fd: fd, id: IDOf(&st)}
	d.holders.Store(1)
	return d, nil
}

func openat(at int, name string, flags int, mode uint32) (int, error) {
	for {
		fd, err := unix.Openat(at, name, flags|unix.O_NOFOLLOW|unix.O_CLOEXEC, mode)
		if err == nil {
			return fd, nil
		}
		if !errors.Is(err, unix.EINTR) {
			return -1, &fs.PathError{Op: "open", Path: name, Err: err}
		}
	}
}

// FD returns the file descriptor, for the *at system calls.
func (d *Dir) FD() int { return d.fd }

// ID returns the directory's device and inode number.
func (d *Dir) ID() ID { return d.id }

// Hold adds a reference, which the caller must drop with Release.
func (d *Dir) Hold() *Dir {
	d.holders.Add(1)
	return d
}

// Release drops a reference and closes the directory if it was the last. A close error is ignored,
// because the directory is open only for reading.
func (d *Dir) Release() {
	if d.holders.Add(-1) == 0 {
		_ = unix.Close(d.fd)
	}
}

// Names returns the sorted names of the directory's entries.
func (d *Dir) Names() ([]string, error) {
	if _, err := unix.Seek(d.fd, 0, unix.SEEK_SET); err != nil {
		return nil, &fs.PathError{Op: "rewind", Path: ".", Err: err}
	}
	var names []string
	for buffer := make([]byte, 8<<10); ; {
		n, err := unix.ReadDirent(d.fd, buffer)
		switch {
		case errors.Is(err, unix.EINTR):
			continue
		case err != nil:
			return nil, &fs.PathError{Op: "list", Path: ".", Err: err}
		case n <= 0:
			slices.Sort(names)
			return names, nil
		}
		_, _, names = unix.ParseDirent(buffer[:n], -1, names)
	}
}

// Lstat returns the status of the named entry without following a symbolic link.
func (d *Dir) Lstat(name string) (unix.Stat_t, error) { return lstatat(d.fd, name) }

func lstatat(at int, name string) (st unix.Stat_t, err error) {
	if err := unix.Fstatat(at, name, &st, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return st, &fs.PathError{Op: "lstat", Path: name, Err: err}
	}
	return st, nil
}

// Mkdir creates a subdirectory with mode 0700.
func (d *Dir) Mkdir(name string) error {
	if err := unix.Mkdirat(d.fd, name, 0o700); err != nil {
		return &fs.PathError{Op: "mkdir", Path: name, Err: err}
	}
	return nil
}

// Readlink returns the target of a symbolic link. The name is relative to the directory descriptor
// "at".
func Readlink(at int, name string) (string, error) {
	for size := 256; ; size *= 2 {
		target := make([]byte, size)
		n, err := unix.Readlinkat(at, name, target)
		if err != nil {
			return "", &fs.PathError{Op: "readlink", Path: name, Err: err}
		}
		if n < size {
			return string(target[:n]), nil
		}
	}
}

// OpenFile opens a file relative to the directory descriptor "at", without following a symbolic
// link. It uses O_NONBLOCK, so that it does not block if a FIFO has replaced the file.
func OpenFile(at int, name string, flags int, mode uint32) (*os.File, error) {
	fd, err := openat(at, name, flags|unix.O_NONBLOCK, mode)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}

// Reach opens the descendant of d whose path components are names.
func (d *Dir) Reach(names []string) (*Dir, error) {
	at := d.Hold()
	for _, name := range names {
		next, err := Open(at.fd, name)
		at.Release()
		if err != nil {
			return nil, err
		}
		at = next
	}
	return at, nil
}

// SetTimes sets the access and modification times of the open file fd. unix.UtimesNanoAt cannot do
// that, because it requires a name.
func SetTimes(fd int, accessed, modified unix.Timespec) error {
	times := [2]unix.Timespec{accessed, modified}
	if _, _, errno := unix.Syscall6(unix.SYS_UTIMENSAT, uintptr(fd), 0, uintptr(unsafe.Pointer(&times)), 0, 0, 0); errno != 0 {
		return errno
	}
	return nil
}
