package diskimage

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

// partial is an incomplete file. Where the file system supports O_TMPFILE it has no name, so a
// killed process leaves nothing behind. Elsewhere it is in a temporary directory.
type partial struct {
	file *os.File
	path string // by which other processes open it
	dir  string // the temporary directory, or ""
}

func newPartial(parent, name string) (*partial, error) {
	if file, err := os.OpenFile(parent, os.O_RDWR|unix.O_TMPFILE, 0o600); err == nil {
		if path, err := descriptorPath(file); err == nil {
			return &partial{file: file, path: path}, nil
		}
		_ = file.Close() // it is empty
	}
	dir, err := os.MkdirTemp(parent, "cairn-part-")
	if err != nil {
		return nil, err
	}
	file, err := os.OpenFile(filepath.Join(dir, name), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, errors.Join(err, os.Remove(dir))
	}
	return &partial{file, file.Name(), dir}, nil
}

// descriptorPath returns a path by which a child process can open a file that has no name.
func descriptorPath(file *os.File) (string, error) {
	process, err := os.Readlink("/proc/self")
	return fmt.Sprintf("/proc/%s/fd/%d", process, file.Fd()), err
}

// link gives the file its name. It replaces no file.
func (p *partial) link(to string) error {
	if p.dir == "" {
		if err := unix.Linkat(unix.AT_FDCWD, p.path, unix.AT_FDCWD, to, unix.AT_SYMLINK_FOLLOW); err != nil {
			return cmp.Or(checkAbsent(to), fmt.Errorf("image %s: %w", to, err))
		}
		return nil
	}
	// An open file cannot be renamed on some network file systems.
	if err := p.file.Close(); err != nil {
		return fmt.Errorf("image %s: %w", to, err)
	}
	return renameNew(p.path, to)
}

func (p *partial) remove() {
	_ = p.file.Close() // link may have closed it
	if p.dir != "" {
		_ = os.RemoveAll(p.dir)
	}
}

// renameNew uses the safest method that the file system has: NFS lacks the first, and exFAT over
// FUSE lacks the first two.
func renameNew(from, to string) error {
	if unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, unix.RENAME_NOREPLACE) == nil || os.Link(from, to) == nil {
		return nil
	}
	if err := checkAbsent(to); err != nil {
		return err
	}
	if err := os.Rename(from, to); err != nil {
		return fmt.Errorf("image: %w", err)
	}
	return nil
}

func checkAbsent(path string) error {
	switch _, err := os.Lstat(path); {
	case err == nil:
		return failf(cairn.ErrExists, "image %s: exists; choose another name", path)
	case !errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("image: %w", err)
	}
	return nil
}
