package diskimage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

// Export is an image file that is being written. It appears at Path only when it is complete and
// durable.
type Export struct {
	Path   string // absolute path of the finished image
	Format string
	// Resembles is the format that a raw image could be mistaken for, or "". CopyFrom sets it.
	Resembles string

	partial *partialFile
}

// NewExport starts an export to a path that must not exist. The caller must call Close.
func NewExport(path, format string) (*Export, error) {
	path, err := filepath.Abs(path)
	if err != nil {
		return nil, fmt.Errorf("image: %w", err)
	}
	if err := checkAbsent(path); err != nil {
		return nil, err
	}
	part, err := newPartialFile(filepath.Dir(path), filepath.Base(path))
	if err != nil {
		return nil, fmt.Errorf("image: %w", err)
	}
	return &Export{Path: path, Format: format, partial: part}, nil
}

// Close removes the image unless it was committed.
func (e *Export) Close() { e.partial.remove() }

// CopyFrom writes a disk of the given size to the image, and makes the data durable.
func (e *Export) CopyFrom(ctx context.Context, disk Disk, size int64) error {
	file := e.partial.file
	args := []string{"-t", "writeback", "--image-opts", "-O", e.Format}
	if e.Format == VPC { // Force the exact size: by default QEMU rounds a VHD up to a CHS geometry.
		args = append(args, "-o", "force_size=on")
	}
	image := &Image{Format: e.Format, label: e.Path, file: file, path: e.partial.path}
	_, err := image.runQemuImg(ctx, disk.Secret, disk.qemuImgArgs("convert", append(args, disk.Options, image.path)...)...)
	if err != nil {
		return err
	}
	switch e.Format {
	case Raw:
		err = e.finishRawImage(size)
	case VMDK:
		err = setVMDKExtentFileName(file, filepath.Base(e.partial.path), filepath.Base(e.Path))
	}
	if err != nil {
		return fmt.Errorf("image %s: %w", e.Path, err)
	}
	// Sync the file. It was opened here before qemu-img opened it, so Sync also reports write
	// errors that qemu-img ignored.
	if err := file.Sync(); err != nil {
		return userErrorf(cairn.ErrPrecondition, "image %s: cannot be stored: %v; check the disk and its free space", e.Path, errors.Unwrap(err))
	}
	if e.Format == Raw {
		return nil
	}
	// Verify the image: qemu-img writes its tables on close and ignores errors at that point.
	if _, err := image.runQemuImg(ctx, disk.Secret, disk.qemuImgArgs("compare", "--image-opts", disk.Options, image.qemuOptions())...); err != nil {
		return fmt.Errorf("image %s: verification failed: %w", e.Path, err)
	}
	return nil
}

func (e *Export) finishRawImage(size int64) error {
	file := e.partial.file
	info, err := file.Stat()
	if err != nil {
		return err
	}
	if padding := info.Size() - size; padding > 0 && padding < SectorSize { // Remove the padding that qemu-img added.
		if err := file.Truncate(size); err != nil {
			return err
		}
	}
	if e.Resembles, err = detectFormat(&layout{file: file, size: min(size, info.Size())}, Raw); e.Resembles != "" {
		// Best effort: not every file system has extended attributes.
		_ = unix.Fsetxattr(int(file.Fd()), rawTag, []byte("1"), 0)
	}
	return err
}

// Content returns the finished image, for a caller that does not commit it.
func (e *Export) Content() (*io.SectionReader, error) {
	info, err := e.partial.file.Stat()
	if err != nil {
		return nil, fmt.Errorf("image %s: %w", e.Path, err)
	}
	return io.NewSectionReader(e.partial.file, 0, info.Size()), nil
}

// Commit links the finished image to Path. It never replaces an existing file.
func (e *Export) Commit() error {
	if err := e.partial.link(e.Path); err != nil {
		return err
	}
	dir, err := os.Open(filepath.Dir(e.Path))
	if errors.Is(err, fs.ErrPermission) {
		return nil // A directory that is writable but not readable cannot be synced.
	} else if err != nil {
		return fmt.Errorf("image %s: %w", e.Path, err)
	}
	defer dir.Close()
	if err := dir.Sync(); err != nil && !errors.Is(err, unix.EINVAL) && !errors.Is(err, errors.ErrUnsupported) {
		return fmt.Errorf("image %s: %w", e.Path, err)
	}
	return nil
}
