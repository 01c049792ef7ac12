package cow

import (
	"errors"
	"io"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tree"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

// File is a sparse file as a drivers.VolumeReader. It keeps the size that it had when opened.
type File struct {
	*os.File
	size int64
}

var _ drivers.VolumeReader = File{}

// OpenFile opens a sparse file for reading.
func OpenFile(path string) (File, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return File{}, err
	}
	file, err := newFile(f)
	if err != nil {
		return File{}, errors.Join(err, f.Close())
	}
	return file, nil
}

func newFile(f *os.File) (File, error) {
	info, err := f.Stat()
	if err != nil {
		return File{}, err
	}
	return File{f, info.Size()}, nil
}

// Size implements drivers.VolumeReader.
func (f File) Size() int64 { return f.size }

// DataRanges implements drivers.VolumeReader.
func (f File) DataRanges(r Range) ([]Range, error) {
	return dataRanges(f.File, Range{Start: r.Start, End: min(r.End, f.size)})
}

func dataRanges(f *os.File, r Range) ([]Range, error) {
	return searchData(f, r, blockfile.MinHoleSearch)
}

// searchData is blockfile.DataRanges, but reports no hole that may have data.
func searchData(f *os.File, r Range, minHoleSearch int64) ([]Range, error) {
	found, err := blockfile.DataRanges(f, r, minHoleSearch)
	if err == nil && block.Ranges(found).Total() < r.Len() && tree.HasFalseHoles(f) {
		// Like a search, report nothing beyond the end of the file.
		file, err := newFile(f)
		return block.AppendRange(nil, Range{Start: r.Start, End: min(r.End, file.size)}), err
	}
	return found, err
}

// zero makes a range of a file read as zeros, and frees its blocks if the file system can.
func zero(f *os.File, r Range) error {
	data, err := dataRanges(f, r)
	if err != nil || len(data) == 0 {
		return err
	}
	if err := blockfile.Punch(f, r); !errors.Is(err, unix.EOPNOTSUPP) {
		return err
	}
	zeros := make([]byte, bufferSize)
	for piece := range block.Ranges(data).Pieces(bufferSize) {
		if _, err := f.WriteAt(zeros[:piece.Len()], piece.Start); err != nil {
			return err
		}
	}
	return nil
}

// readFull fills p. Unlike ReadAt, it treats the end of the file as an error.
func readFull(from io.ReaderAt, p []byte, offset int64) error {
	n, err := from.ReadAt(p, offset)
	if n == len(p) {
		return nil
	} else if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

func fdatasync(f *os.File) error { return blockfile.Control(f, "fdatasync", unix.Fdatasync) }

// prefetch lets the disk read the small ranges of a batch at the same time. The reads report any error.
func prefetch(volume drivers.VolumeReader, ranges []Range) {
	live, isLive := volume.(borrowedFile)
	if !isLive || len(ranges) < 2 {
		return
	}
	_ = blockfile.Control(live.File.File, "fadvise", func(fd int) error {
		for _, r := range ranges {
			_ = unix.Fadvise(fd, r.Start, min(r.Len(), unitSize), unix.FADV_WILLNEED)
		}
		return nil
	})
}

// evict drops a file's clean pages from the page cache.
func evict(f *os.File) error {
	return blockfile.Control(f, "fadvise", func(fd int) error { return unix.Fadvise(fd, 0, 0, unix.FADV_DONTNEED) })
}

func allocatedBytes(path string) (int64, error) {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return 0, &fs.PathError{Op: "stat", Path: path, Err: err}
	}
	return st.Blocks * 512, nil
}
