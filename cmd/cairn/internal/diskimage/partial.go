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

// partialFile is a file that is still being written. If the file system supports O_TMPFILE, it has
// no name, so a killed process leaves nothing behind. Otherwise it is in a temporary directory.
type partialFile struct {
	file *os.File
	path string // path at which other processes open the file
	dir  string // the temporary directory, or ""
}

func newPartialFile(parent, name string) (*partialFile, error) {
	if file, err := os.OpenFile(parent, os.O_RDWR|unix.O_TMPFILE, 0o600); err == nil {
		if path, err := descriptorPath(file); err == nil {
			return &partialFile{file: file, path: path}, nil
		}
		_ = file.Close() // Nothing was written, so the error does not matter.
	}
	dir, err := os.MkdirTemp(parent, "cairn-part-")
	if err != nil {
		return nil, err
	}
	file, err := os.OpenFile(filepath.Join(dir, name), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, errors.Join(err, os.Remove(dir))
	}
	return &partialFile{file, file.Name(), dir}, nil
}

// descriptorPath returns a path by which a child process can open a file that has no name.
func descriptorPath(file *os.File) (string, error) {
	process, err := os.Readlink("/proc/self")
	return fmt.Sprintf("/proc/%s/fd/%d", process, file.Fd()), err
}

// link gives the file its final name. It never replaces an existing file.
func (p *partialFile) link(to string) error {
	if p.dir == "" {
		if err := unix.Linkat(unix.AT_FDCWD, p.path, unix.AT_FDCWD, to, unix.AT_SYMLINK_FOLLOW); err != nil {
			return cmp.Or(checkAbsent(to), fmt.Errorf("image %s: %w", to, err))
		}
		return nil
	}
	// Close the file first, because some network file systems cannot rename an open file.
	if err := p.file.Close(); err != nil {
		return fmt.Errorf("image %s: %w", to, err)
	}
	return renameNoReplace(p.path, to)
}

func (p *partialFile) remove() {
	_ = p.file.Close() // Ignore the error, because partialFile.link may already have closed the file.
	if p.dir != "" {
		_ = os.RemoveAll(p.dir)
	}
}

// renameNoReplace renames a file without replacing an existing one. It tries RENAME_NOREPLACE, then
// a hard link, then a check followed by a plain rename. NFS lacks the first method, and exFAT over
// FUSE lacks the first two.
func renameNoReplace(from, to string) error {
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
		return userErrorf(cairn.ErrExists, "image %s: exists; choose another name", path)
	case !errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("image: %w", err)
	}
	return nil
}
