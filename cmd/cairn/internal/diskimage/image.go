// Package diskimage opens disk images for import, and creates them for export.
//
// qemu-img converts the data, but does not choose the format: its probing mistakes a guest's data
// for a header, and it reads the missing part of a truncated image as zeros. This package
// identifies the format, rejects ambiguous input, and checks that an image is complete and
// self-contained before qemu-img opens it. It does not know the cluster.
package diskimage

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/cairn-storage/cairn"
)

// SectorSize is the unit in which qemu-img addresses disks.
const SectorSize = 512

// Options controls how an input is unpacked and interpreted.
type Options struct {
	Format  string // format of the unpacked image; "" means auto-detect
	Unpack  string // one of UnpackModes; "" means UnpackAuto
	TempDir string // directory for the unpacked copy
}

// Image is a self-contained disk image, which is complete unless it has warnings.
type Image struct {
	Format string
	Size   int64 // virtual size of the disk in bytes
	// Warnings has the defects that Options.Format has overridden.
	Warnings []string

	label string // name of the input in messages
	file  *os.File
	path  string // path at which qemu-img opens the file
}

// Open checks the image in a file, device or pipe, and unpacks it if necessary.
func Open(ctx context.Context, path string, options Options) (*Image, error) {
	abs, err := filepath.Abs(path)
	if err != nil {
		return nil, fmt.Errorf("image: %w", err)
	}
	file, err := os.Open(abs)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, userErrorf(cairn.ErrPrecondition, "image %s: does not exist; check the path", abs)
	} else if err != nil {
		return nil, fmt.Errorf("image: %w", err)
	}
	image := &Image{label: abs, file: file, path: abs}
	return image.closeOnError(image.unpackAndInspect(ctx, options))
}

// OpenStream is like Open, but reads a stream, which it copies to a temporary file.
func OpenStream(ctx context.Context, in io.Reader, options Options) (*Image, error) {
	image := &Image{label: "on standard input"}
	return image.closeOnError(image.unpackToTempFile(ctx, in, "", options))
}

func (i *Image) closeOnError(err error) (*Image, error) {
	if err != nil {
		i.Close()
		return nil, fmt.Errorf("image %s: %w", i.label, err)
	}
	return i, nil
}

// Close releases the image and its temporary copy.
func (i *Image) Close() {
	if i.file != nil {
		_ = i.file.Close() // The file is read-only or temporary, so the error does not matter.
	}
}

func (i *Image) unpackAndInspect(ctx context.Context, options Options) error {
	source, name := i.file, filepath.Base(i.path)
	info, err := source.Stat()
	switch {
	case err != nil:
		return err
	case info.IsDir():
		return invalidf("is a directory; name the image file")
	case info.Mode()&fs.ModeCharDevice != 0:
		return invalidf("is a character device; name a file or a block device")
	case info.Mode()&fs.ModeDevice != 0 || hasRawFormatXattr(source):
		name = "disk.raw"
	}
	if info.Mode().IsRegular() || info.Mode()&fs.ModeDevice != 0 {
		head, err := readFileHeader(source)
		if err != nil {
			return err
		}
		if packing, err := detectCompressionOrArchive(head, name, options); err != nil {
			return err
		} else if packing == "" {
			return i.detectFormatAndSize(ctx, name, options.Format)
		}
	}
	i.file = nil
	defer source.Close()
	return i.unpackToTempFile(ctx, source, name, options)
}

// detectFormatAndSize determines the format and size of the unpacked image.
func (i *Image) detectFormatAndSize(ctx context.Context, name, declared string) error {
	size, err := i.file.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	if size == 0 {
		return invalidf("is empty; download or copy it again")
	}
	file := &layout{file: i.file, size: size}
	found, err := detectFormat(file, cmp.Or(declared, formatFromName(name)))
	if err != nil {
		return err
	}
	if i.Format, err = chooseImportFormat(found, name, declared); err != nil {
		return err
	}
	if i.Format == Raw {
		i.Size = size
		truncation, err := findRawTruncation(file)
		switch {
		case truncation == "":
			return err
		case declared != Raw:
			return invalidf("is incomplete: %s; download or copy it again, or pass --format raw to import it as it is", truncation)
		}
		i.Warnings = append(i.Warnings, fmt.Sprintf("image %s: is incomplete: %s; it is imported as it is", i.label, truncation))
		return nil
	}
	isGuess := declared == "" && formatFromName(name) != i.Format
	if err := file.checkImage(i.Format); err != nil {
		if isGuess && errors.Is(err, cairn.ErrInvalid) {
			return invalidf("%v; if the file is a raw disk, pass --format raw", err)
		}
		return err
	}
	if err := i.querySize(ctx); err != nil || !isGuess {
		return err
	}
	return i.checkGuessedFormat(ctx, file)
}

func (i *Image) querySize(ctx context.Context) error {
	out, err := i.runQemuImg(ctx, "", "info", "--output=json", "--image-opts", i.qemuOptions())
	if err != nil {
		return err
	}
	var info struct {
		Size    int64  `json:"virtual-size"`
		Backing string `json:"backing-filename"`
	}
	if err := json.Unmarshal(out, &info); err != nil {
		return fmt.Errorf("qemu-img info: %w", err)
	}
	if info.Backing != "" {
		return errNeedsBackingFile()
	}
	i.Size = info.Size
	return nil
}

// checkGuessedFormat verifies an image format that was guessed from the file's content. It accepts
// the guess only if the image fills the file. If more data follows, the file may be a raw disk on
// which a guest stored an image.
func (i *Image) checkGuessedFormat(ctx context.Context, file *layout) error {
	end := file.end
	// Ask qemu-img where the image ends, because qcow2 snapshots and bitmaps may follow the data.
	if i.Format == QCOW2 {
		out, err := i.runQemuImg(ctx, "", "check", "--output=json", "--image-opts", i.qemuOptions())
		var report struct {
			End int64 `json:"image-end-offset"`
		}
		// Ignore the exit status if there is a report: qemu-img also fails for harmless leaked
		// clusters.
		if json.Unmarshal(out, &report) != nil && err != nil {
			return err
		}
		end = max(end, report.End)
	}
	if file.size-end > maxPadding || file.isFixedVHD {
		return newAmbiguousFormatError(i.Format)
	}
	return nil
}

// qemuOptions returns the --image-opts value that describes the image to qemu-img.
func (i *Image) qemuOptions() string { return i.nestedQEMUOptions("") }

// nestedQEMUOptions is like qemuOptions, with a prefix before each key.
func (i *Image) nestedQEMUOptions(prefix string) string {
	protocol := "file"
	if info, err := i.file.Stat(); err == nil && info.Mode()&fs.ModeDevice != 0 {
		protocol = "host_device"
	}
	options := fmt.Sprintf("%[1]sdriver=%[2]s,%[1]sfile.driver=%[3]s,%[1]sfile.filename=%[4]s", prefix, i.Format, protocol, EscapeQEMUOption(i.path))
	if i.Format == VPC { // Override QEMU's default, which truncates some VHD disks to their CHS geometry.
		options += "," + prefix + "force_size_calc=current_size"
	}
	return options
}

func (i *Image) runQemuImg(ctx context.Context, secret string, args ...string) ([]byte, error) {
	out, err := runQemuImg(ctx, secret, args...)
	var failed *userError
	if errors.As(err, &failed) {
		failed.text = strings.ReplaceAll(failed.text, i.path, i.label)
	}
	return out, err
}

// userError is an error with a complete message. It wraps a sentinel error without adding the
// sentinel's text.
type userError struct {
	text string
	kind error
}

func (f *userError) Error() string { return f.text }

func (f *userError) Unwrap() error { return f.kind }

func userErrorf(kind error, format string, args ...any) error {
	return &userError{fmt.Sprintf(format, args...), kind}
}

func invalidf(format string, args ...any) error { return userErrorf(cairn.ErrInvalid, format, args...) }

func errNeedsBackingFile() error {
	return invalidf("needs a parent image (backing file); merge them into one image first")
}

func newAmbiguousFormatError(format string) error {
	return invalidf("is either a %s image or a raw disk that contains one; pass --format %[1]s or --format raw", format)
}
