package replica

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"os"

	"github.com/cairn-storage/cairn/drivers"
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

// digestContent reads a whole volume or directory tree and returns its digest.
func digestContent(ctx context.Context, path string) (Content, error) {
	read := digestDirectoryTree
	info, err := os.Stat(path)
	if err == nil && !info.IsDir() {
		read = digestVolume
	}
	if err != nil {
		return Content{}, fmt.Errorf("content: %w", err)
	}
	return read(ctx, path)
}

func digestDirectoryTree(ctx context.Context, path string) (c Content, err error) {
	root, err := os.OpenRoot(path)
	if err != nil {
		return Content{}, fmt.Errorf("content: %w", err)
	}
	defer root.Close()
	sum := sha256.New()
	err = fs.WalkDir(root.FS(), ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case name == ".":
			return nil
		case name == zfsControlDir && entry.IsDir():
			return fs.SkipDir
		}
		info, err := root.Lstat(name)
		if err != nil {
			return err
		}
		hashString(sum, name)
		hashInt(sum, int64(info.Mode()))
		switch {
		case info.Mode().IsRegular():
			n, err := hashFile(ctx, root, name, sum)
			c.Files, c.Bytes = c.Files+1, c.Bytes+n
			return err
		case info.Mode().Type() == fs.ModeSymlink:
			target, err := root.Readlink(name)
			hashString(sum, target)
			return err
		}
		return nil
	})
	if err != nil {
		return Content{}, fmt.Errorf("content: %w", err)
	}
	c.SHA256 = [sha256.Size]byte(sum.Sum(nil))
	return c, nil
}

// hashFile adds a file's content to sum, followed by its length, so that different trees cannot
// produce the same hash input.
func hashFile(ctx context.Context, root *os.Root, name string, sum hash.Hash) (int64, error) {
	file, err := root.Open(name)
	if err != nil {
		return 0, err
	}
	defer file.Close()
	stop := context.AfterFunc(ctx, func() { _ = file.Close() })
	defer stop()
	n, err := io.Copy(sum, file)
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	hashInt(sum, n)
	return n, err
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
