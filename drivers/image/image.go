// Package image stores a volume as a single sparse file in a directory. Pools whose replicas are
// directories can thus snapshot, copy and send volumes in the same way as file trees. The package
// does not know about pools or about the clients that write to the file.
package image

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

// fileName is the name of the image file in its directory.
const fileName = "disk"

// Path returns the path of the image file in dir.
func Path(dir string) string { return filepath.Join(dir, fileName) }

// Make creates an empty image in dir, which must not have one. It syncs the file but not the
// directory.
func Make(dir string, size int64) error {
	return openAndGrow(dir, size, os.O_CREATE|os.O_EXCL)
}

// Grow atomically extends the image to at least size bytes. It returns cairn.ErrCorrupt if the
// image is missing.
func Grow(dir string, size int64) error {
	return openAndGrow(dir, size, 0)
}

func openAndGrow(dir string, size int64, flags int) (err error) {
	f, err := os.OpenFile(Path(dir), os.O_WRONLY|unix.O_NOFOLLOW|flags, 0o600)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s is missing: %w", Path(dir), cairn.ErrCorrupt)
	} else if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	info, err := f.Stat()
	switch {
	case err != nil:
		return err
	case !info.Mode().IsRegular():
		return fmt.Errorf("%s: is not a regular file: %w", f.Name(), cairn.ErrCorrupt)
	case info.Size() < size:
		if err := f.Truncate(size); err != nil {
			return err
		}
	}
	return f.Sync()
}

// Size returns the image's logical size and its allocated bytes. It returns fs.ErrNotExist if the
// image is missing.
func Size(dir string) (size, used int64, err error) {
	var st unix.Stat_t
	if err := unix.Lstat(Path(dir), &st); err != nil {
		return 0, 0, &fs.PathError{Op: "lstat", Path: Path(dir), Err: err}
	}
	if st.Mode&unix.S_IFMT != unix.S_IFREG {
		return 0, 0, fmt.Errorf("%s: is not a regular file: %w", Path(dir), cairn.ErrCorrupt)
	}
	return st.Size, st.Blocks * 512, nil
}

// Detect reports whether dir contains an image and nothing else, and returns the image's size.
// ignored lists entries that the file system adds by itself.
func Detect(dir string, ignored ...string) (size int64, ok bool, err error) {
	entries, err := os.ReadDir(dir)
	entries = slices.DeleteFunc(entries, func(e fs.DirEntry) bool { return slices.Contains(ignored, e.Name()) })
	if err != nil || len(entries) != 1 || entries[0].Name() != fileName || !entries[0].Type().IsRegular() {
		return 0, false, err
	}
	size, _, err = Size(dir)
	return size, err == nil, err
}

// Check verifies that an unmanaged directory contains only an image, of exactly the given size.
func Check(dir string, size int64, ignored ...string) error {
	actual, ok, err := Detect(dir, ignored...)
	if err != nil {
		return err
	}
	if !ok {
		return fmt.Errorf("%s: want a directory with the volume as a file named %q, and nothing else: %w", dir, fileName, cairn.ErrPrecondition)
	}
	switch {
	case actual > size:
		return fmt.Errorf("%s has %d bytes, more than %d: %w", Path(dir), actual, size, cairn.ErrDataLoss)
	case actual < size:
		return fmt.Errorf("%s has %d bytes, not %d; manage it with its own size and extend it afterwards: %w", Path(dir), actual, size, cairn.ErrPrecondition)
	}
	return nil
}
