package diskimage

import (
	"archive/tar"
	"bufio"
	"bytes"
	"cmp"
	"compress/bzip2"
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Values of Options.Unpack.
const (
	UnpackAuto   = "auto"
	UnpackAlways = "always"
	UnpackNever  = "never"
)

// UnpackModes lists the values of Options.Unpack.
func UnpackModes() []string { return []string{UnpackAuto, UnpackAlways, UnpackNever} }

const (
	maxLayers     = 4 // limit on nested compression and archive layers; a compressed tar of a compressed disk has three
	maxMembers    = 10_000
	maxDescriptor = 16 << 20 // maximum size of an OVF file in bytes
	maxZstdWindow = 2 << 30  // window size of zstd --long=31
)

// detectCompressionOrArchive returns the format of the input's outermost compression or archive
// layer, or "" if the input is the image itself.
func detectCompressionOrArchive(head []byte, name string, options Options) (string, error) {
	found, named := formatFromSignature(head), formatFromName(name)
	isRawName := named == Raw || lowerExtension(name) == ".img"
	switch {
	case options.Unpack == UnpackNever || len(head) == 0:
		return "", nil
	case !isCompressionOrArchive(found) && isCompressionOrArchive(named):
		return "", invalidf("is named like a %s file, but is not one; if it is already unpacked, rename it", named)
	case !isCompressionOrArchive(found):
		return "", nil
	case isCompressionOrArchive(named) || options.Unpack == UnpackAlways:
		return found, nil
	case options.Format == Raw && isRawName:
		return "", nil
	case options.Format == Raw || options.Format == "" && named == Raw:
		return "", newAmbiguousArchiveError(found)
	}
	return found, nil
}

func newAmbiguousArchiveError(packing string) error {
	return invalidf("is either a %s file or a raw disk that contains one; pass --unpack always, or --format raw --unpack never", packing)
}

// createTempFile creates the image's file. It has no name, so even a killed process does not leave
// it behind.
func (i *Image) createTempFile(dir string) error {
	spooled, err := newPartialFile(cmp.Or(dir, os.TempDir()), "image")
	if err != nil {
		return wrapTempFileError(err)
	}
	i.file = spooled.file
	// Remove the temporary directory, which unlinks the open file. A file created with O_TMPFILE
	// has no directory, so the call then does nothing.
	if err := os.RemoveAll(spooled.dir); err != nil {
		return wrapTempFileError(err)
	}
	if i.path, err = descriptorPath(i.file); err != nil {
		return fmt.Errorf("temporary copy: %w", err)
	}
	return nil
}

// finishTempFile sets the size of a sparse file, and reports the write errors that the file system
// deferred.
func finishTempFile(file *os.File, size int64) error {
	if err := errors.Join(file.Truncate(size), file.Sync()); err != nil {
		return wrapTempFileError(err)
	}
	return nil
}

// unpackToTempFile unpacks a stream into a temporary file and inspects the result.
func (i *Image) unpackToTempFile(ctx context.Context, in io.Reader, name string, options Options) error {
	err := i.createTempFile(options.TempDir)
	if err != nil {
		return err
	}
	u := &unpacker{options: options, out: i.file}
	done := make(chan error, 1)
	// Unpack in a goroutine, because a read from standard input cannot be cancelled.
	go func() { done <- u.unpack(ctx, in, name, 0) }()
	select {
	case err = <-done:
	case <-ctx.Done():
	}
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil:
		return err
	}
	return i.detectFormatAndSize(ctx, u.name, options.Format)
}

func wrapTempFileError(err error) error {
	return userErrorf(cairn.ErrPrecondition, "cannot write a temporary copy: %v; set TMPDIR to a directory with enough free space", err)
}

// unpacker removes the compression and archive layers around an image.
type unpacker struct {
	options Options
	out     *os.File
	name    string // file name of the image inside the layers
}

// unpack recursively removes compression and archive layers, and writes the image to u.out. It
// reads the whole input, so that the checksums of all layers are verified.
func (u *unpacker) unpack(ctx context.Context, in io.Reader, name string, depth int) error {
	source := bufio.NewReaderSize(in, 1<<20)
	head, err := source.Peek(headSize)
	if err != nil && err != io.EOF {
		return err
	}
	options := u.options
	if depth > 0 { // --unpack applies only to the outermost layer.
		options.Unpack = UnpackAuto
	}
	packing, err := detectCompressionOrArchive(head, name, options)
	switch {
	case err != nil:
		return err
	case packing == "":
		u.name = name
		return u.copySparse(source)
	case depth == maxLayers:
		return invalidf("is packed more than %d times; unpack it first", maxLayers)
	}
	isGuess := !isCompressionOrArchive(formatFromName(name)) && options.Unpack != UnpackAlways
	if packing == packTar {
		err = u.extractArchive(ctx, source, isGuess, depth)
	} else {
		err = decompress(ctx, packing, source, isGuess, func(content io.Reader) error {
			return u.unpack(ctx, content, decompressedName(name), depth+1)
		})
	}
	var explained *userError
	if err == nil || errors.As(err, &explained) {
		return err
	}
	advice := "download or copy it again"
	if isGuess {
		advice += ", or, if it is a raw disk, pass --format raw --unpack never"
	}
	return invalidf("is an incomplete or damaged %s file (%v); %s", packing, err, advice)
}

// decompressedName returns the name of a compressed file after decompression.
func decompressedName(name string) string {
	if format := formatFromName(name); !isCompressionOrArchive(format) || format == packTar {
		return name
	}
	return strings.TrimSuffix(name, path.Ext(name))
}

func decompress(ctx context.Context, packing string, in io.Reader, isGuess bool, use func(io.Reader) error) error {
	switch packing {
	case packGzip:
		content, err := gzip.NewReader(in)
		if err != nil {
			return err
		}
		return use(content)
	case packZstd:
		content, err := zstd.NewReader(in, zstd.WithDecoderMaxWindow(maxZstdWindow))
		if err != nil {
			return err
		}
		defer content.Close()
		return use(content)
	case packBzip2:
		return use(bzip2.NewReader(in))
	}
	last := &lastByte{}
	if err := decompressXZ(ctx, io.TeeReader(in, last), use); err != nil {
		return err
	}
	// Reject trailing zeros as ambiguous: xz ignores them, but the input may be a raw disk that
	// starts with an xz file.
	if isGuess && last.value == 0 {
		return newAmbiguousArchiveError(packXZ)
	}
	return nil
}

type lastByte struct{ value byte }

func (l *lastByte) Write(p []byte) (int, error) {
	if len(p) > 0 {
		l.value = p[len(p)-1]
	}
	return len(p), nil
}

func decompressXZ(ctx context.Context, in io.Reader, use func(io.Reader) error) error {
	content, out := io.Pipe()
	defer content.Close() // Closing the pipe stops xz if the callback fails.
	go func() {
		_, err := tool.NewMachine().Stream(ctx, tool.Cmd{Name: "xz", Args: []string{"--decompress", "--stdout"}}, in, out)
		var exit *tool.ExitError
		switch {
		case errors.Is(err, cairn.ErrNotSupported):
			err = errNotInstalled("xz", "xz-utils")
		case errors.As(err, &exit) && exit.Code > 0:
			err = errors.New(strings.TrimSpace(string(exit.Stderr)))
		}
		out.CloseWithError(err)
	}()
	return use(content)
}

// extractArchive unpacks the only disk of an OVA or other tar archive.
func (u *unpacker) extractArchive(ctx context.Context, in io.Reader, isGuess bool, depth int) error {
	var disk string
	var members, required []string
	for archive := tar.NewReader(in); ; {
		member, err := archive.Next()
		if err == io.EOF {
			break
		} else if err != nil {
			return err
		}
		name := path.Base(member.Name)
		switch {
		case len(members) == maxMembers || len(name) > 255:
			return invalidf("has more than %d files, or a name of more than 255 bytes; extract the disk first", maxMembers)
		case member.Typeflag != tar.TypeReg && member.Typeflag != tar.TypeGNUSparse:
		case strings.HasPrefix(name, "._"): // Skip the metadata files that tar adds on macOS.
		case lowerExtension(name) == ".ovf":
			required, err = listOVFFiles(archive)
		case !hasDiskImageExtension(name):
		case disk != "":
			return invalidf("contains several disks (%s, %s); extract them with tar and import each one", disk, name)
		default:
			disk, err = name, u.unpack(ctx, archive, name, depth+1)
		}
		if err != nil {
			return err
		}
		members = append(members, name)
	}
	padding, err := io.Copy(io.Discard, in)
	switch {
	case err != nil:
		return err
	case isGuess && padding > maxPadding:
		return newAmbiguousArchiveError(packTar)
	case disk == "":
		return invalidf("is an archive without a disk image; extract the disk first, or, if it is a raw disk, pass --format raw --unpack never")
	}
	for _, name := range required {
		if !slices.Contains(members, path.Base(name)) {
			return invalidf("is incomplete: its descriptor lists %s, which is missing; download or copy it again", name)
		}
	}
	return nil
}

func hasDiskImageExtension(name string) bool {
	name = decompressedName(name)
	return lowerExtension(name) == ".img" || slices.Contains(Formats(), formatFromName(name))
}

// listOVFFiles returns the files that an OVF descriptor lists.
func listOVFFiles(descriptor io.Reader) (files []string, err error) {
	var envelope struct {
		Files []struct {
			Name string `xml:"href,attr"`
		} `xml:"References>File"`
		Disks []struct {
			Parent string `xml:"parentRef,attr"`
		} `xml:"DiskSection>Disk"`
	}
	decoder := xml.NewDecoder(io.LimitReader(descriptor, maxDescriptor))
	decoder.CharsetReader = func(_ string, in io.Reader) (io.Reader, error) { return in, nil }
	if err := decoder.Decode(&envelope); err != nil {
		return nil, fmt.Errorf("OVF descriptor: %w", err)
	}
	for _, disk := range envelope.Disks {
		if disk.Parent != "" {
			return nil, errNeedsBackingFile()
		}
	}
	for _, file := range envelope.Files {
		files = append(files, file.Name)
	}
	return files, nil
}

// copySparse writes a stream to the temporary file, with holes for blocks of zeros.
func (u *unpacker) copySparse(in io.Reader) error {
	block, zeros := make([]byte, 64<<10), make([]byte, 64<<10)
	for size := int64(0); size <= cairn.MaxSize; {
		// Fill the block without io.ReadFull, which returns the same error for a short last block
		// as for a truncated stream.
		var n int
		var err error
		for n < len(block) && err == nil {
			var more int
			more, err = in.Read(block[n:])
			n += more
		}
		if err != nil && err != io.EOF {
			return err
		}
		if !bytes.Equal(block[:n], zeros[:n]) {
			if _, err := u.out.WriteAt(block[:n], size); err != nil {
				return wrapTempFileError(err)
			}
		}
		if size += int64(n); err == io.EOF {
			return finishTempFile(u.out, size)
		}
	}
	return invalidf("is larger than the largest volume, %s; check the file", cairn.FormatSize(cairn.MaxSize))
}
