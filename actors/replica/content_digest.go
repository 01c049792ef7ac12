package replica

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tree"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// Content is a digest of a directory tree or a volume. Two nodes exchange digests to compare their
// data.
type Content struct {
	// SHA256 covers the names, types, permissions, sizes and contents of files, and the targets of
	// links. For a volume it covers the non-zero blocks and their offsets.
	SHA256 [sha256.Size]byte
	Files  int64 // Number of regular files; 1 for a volume.
	Bytes  int64 // Total size of the counted files, in bytes.
}

// zfsControlDir is the directory that ZFS adds to the root of each file system. It is not user
// data.
const zfsControlDir = ".zfs"

// digestFormat selects how a tree is hashed. Nodes can compare only digests of the same format.
type digestFormat int

const (
	// releasedDigest is the format of release 0.5.0 and earlier.
	releasedDigest digestFormat = iota
	// portableDigest omits sockets and devices, which not every stream copies, and skips the holes of
	// large files.
	portableDigest
)

// minSparseDigestSize is the size from which portableDigest skips a file's holes.
const minSparseDigestSize = 1 << 20

// digestFormatOf returns the newest format that all nodes know.
func digestFormatOf(view *fsm.View) digestFormat {
	if view.CommandVersion() >= fsm.VerificationVersion {
		return portableDigest
	}
	return releasedDigest
}

// digestContent reads a whole volume or directory tree and returns its digest.
func digestContent(ctx context.Context, path string, format digestFormat) (Content, error) {
	info, err := os.Stat(path)
	if err != nil {
		return Content{}, fmt.Errorf("content: %w", err)
	}
	if !info.IsDir() {
		return digestVolume(ctx, path)
	}
	root, err := os.OpenRoot(path)
	if err != nil {
		return Content{}, fmt.Errorf("content: %w", err)
	}
	defer root.Close()
	digest := treeDigest{format: format, sum: sha256.New()}
	if err := digest.addDirectory(ctx, root, ""); err != nil {
		return Content{}, fmt.Errorf("content: %w", err)
	}
	digest.SHA256 = [sha256.Size]byte(digest.sum.Sum(nil))
	return digest.Content, nil
}

// treeDigest hashes a tree in lexical order. fs.WalkDir would reject names that are not UTF-8.
type treeDigest struct {
	Content
	format digestFormat
	sum    hash.Hash
}

// addDirectory adds the entries of dir, whose paths start with prefix.
func (d *treeDigest) addDirectory(ctx context.Context, dir *os.Root, prefix string) error {
	file, err := dir.Open(".")
	if err != nil {
		return err
	}
	names, err := file.Readdirnames(0)
	if err := errors.Join(err, file.Close()); err != nil {
		return err
	}
	slices.Sort(names)
	for _, name := range names {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err := d.addEntry(ctx, dir, name, prefix+name); err != nil {
			return err
		}
	}
	return nil
}

func (d *treeDigest) addEntry(ctx context.Context, dir *os.Root, name, path string) error {
	info, err := dir.Lstat(name)
	if err != nil {
		return err
	}
	if path == zfsControlDir && info.IsDir() || d.format == portableDigest && info.Mode()&(fs.ModeSocket|fs.ModeDevice) != 0 {
		return nil
	}
	hashString(d.sum, path)
	hashInt(d.sum, int64(info.Mode()))
	switch info.Mode().Type() {
	case 0:
		d.Files, d.Bytes = d.Files+1, d.Bytes+info.Size()
		return d.addFile(ctx, dir, name, info.Size())
	case fs.ModeSymlink:
		target, err := dir.Readlink(name)
		hashString(d.sum, target)
		return err
	case fs.ModeDir:
		below, err := dir.OpenRoot(name)
		if err != nil {
			return err
		}
		defer below.Close()
		return d.addDirectory(ctx, below, path+"/")
	}
	return nil
}

// addFile adds a file's content, followed by its length, so that different trees cannot produce the
// same hash input.
func (d *treeDigest) addFile(ctx context.Context, dir *os.Root, name string, size int64) error {
	file, err := dir.Open(name)
	if err != nil {
		return err
	}
	defer file.Close()
	if d.format == portableDigest && size >= minSparseDigestSize {
		nextData := func(at int64) int64 { return findNextData(file, at, size) }
		if tree.HasFalseHoles(file) {
			nextData = func(at int64) int64 { return at }
		}
		blocks, err := digestBlocks(ctx, file, size, nextData)
		hashString(d.sum, string(blocks.SHA256[:]))
		hashInt(d.sum, size)
		return err
	}
	stop := context.AfterFunc(ctx, func() { _ = file.Close() })
	defer stop()
	n, err := io.Copy(d.sum, file)
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	hashInt(d.sum, n)
	return err
}

// findNextData returns the first chunk from an offset on that may have data.
func findNextData(file *os.File, at, size int64) int64 {
	switch next, err := file.Seek(at, unix.SEEK_DATA); {
	case errors.Is(err, unix.ENXIO):
		return size
	case err == nil:
		return max(at, next/volumeReadSize*volumeReadSize)
	}
	return at // Reading the chunk is always correct, and repeats a real error.
}

func hashString(sum hash.Hash, text string) {
	hashInt(sum, int64(len(text)))
	_, _ = io.WriteString(sum, text) // Writing to a hash never fails.
}

func hashInt(sum hash.Hash, n int64) {
	_, _ = sum.Write(binary.BigEndian.AppendUint64(nil, uint64(n)))
}

// digestVolume returns the digest of a volume. It skips zero blocks, because two copies may differ
// in size and in where they have holes.
func digestVolume(ctx context.Context, path string) (Content, error) {
	disk, err := volume.ReadPlain(path)
	if err != nil {
		return Content{}, fmt.Errorf("content: %w", err)
	}
	defer disk.Close()
	return digestVolumeReader(ctx, volume.NewReader(ctx, disk))
}

// digestVolumeReader is digestVolume for a snapshot that has no path.
func digestVolumeReader(ctx context.Context, volume drivers.VolumeReader) (Content, error) {
	data, err := volume.DataRanges(drivers.Range{End: volume.Size()})
	if err != nil {
		return Content{}, fmt.Errorf("content: %w", err)
	}
	return digestBlocks(ctx, volume, volume.Size(), func(at int64) int64 {
		for len(data) > 0 && data[0].End <= at {
			data = data[1:]
		}
		if len(data) == 0 {
			return volume.Size()
		}
		return max(at, data[0].Start/volumeReadSize*volumeReadSize)
	})
}

// digestBlocks hashes the nonzero blocks of a volume. nextData returns the next chunk with data.
func digestBlocks(ctx context.Context, disk io.ReaderAt, size int64, nextData func(at int64) int64) (Content, error) {
	sum, buffer, zeros := sha256.New(), make([]byte, volumeReadSize), make([]byte, hashBlockSize)
	for at := nextData(0); at < size; at = nextData(at + volumeReadSize) {
		if ctx.Err() != nil {
			return Content{}, fmt.Errorf("content: %w", context.Cause(ctx))
		}
		n, err := disk.ReadAt(buffer[:min(volumeReadSize, size-at)], at)
		if err != nil {
			return Content{}, fmt.Errorf("content: %w", err)
		}
		clear(buffer[n:])
		for i := int64(0); i < volumeReadSize; i += hashBlockSize {
			if block := buffer[i : i+hashBlockSize]; !bytes.Equal(block, zeros) {
				hashInt(sum, at+i)
				_, _ = sum.Write(block)
			}
		}
	}
	return Content{SHA256: [sha256.Size]byte(sum.Sum(nil)), Files: 1, Bytes: size}, nil
}

// volumeReadSize is the size of each read from a volume. hashBlockSize is the unit in which zeros
// are skipped.
const volumeReadSize, hashBlockSize int64 = 128 << 10, 4 << 10
