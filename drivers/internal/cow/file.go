package cow

import (
	"errors"
	"io"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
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

// minHoleSearch is the shortest range in which dataRanges looks for the end of data. SEEK_HOLE
// takes no limit, so its cost depends on the size of the file and not on that of the range.
const minHoleSearch = 1 << 20

// dataRanges returns the parts of r in which the file may have data.
func dataRanges(f *os.File, r Range) (found []Range, err error) {
	for at := r.Start; at < r.End; {
		start, err := f.Seek(at, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) || err == nil && start >= r.End {
			break
		} else if err != nil {
			return nil, err
		}
		if at = r.End; r.End-start > minHoleSearch {
			if at, err = f.Seek(start, unix.SEEK_HOLE); err != nil {
				return nil, err
			}
		}
		found = appendRange(found, Range{Start: start, End: min(at, r.End)})
	}
	return found, nil
}

// zero makes a range of a file read as zeros, and frees its blocks if the file system can.
func zero(f *os.File, r Range) error {
	data, err := dataRanges(f, r)
	if err != nil || len(data) == 0 {
		return err
	}
	if err := fallocate(f, unix.FALLOC_FL_PUNCH_HOLE, r); !errors.Is(err, unix.EOPNOTSUPP) {
		return err
	}
	zeros := make([]byte, bufferSize)
	for piece := range pieces(data, bufferSize) {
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

func fallocate(f *os.File, mode uint32, r Range) error {
	return control(f, "fallocate", func(fd int) error { return unix.Fallocate(fd, mode|unix.FALLOC_FL_KEEP_SIZE, r.Start, r.Len()) })
}

func fdatasync(f *os.File) error { return control(f, "fdatasync", unix.Fdatasync) }

// evict drops a file's clean pages from the page cache.
func evict(f *os.File) error {
	return control(f, "fadvise", func(fd int) error { return unix.Fadvise(fd, 0, 0, unix.FADV_DONTNEED) })
}

// control runs a system call on a file that may be closed concurrently, and repeats it after EINTR.
func control(f *os.File, op string, call func(fd int) error) error {
	conn, err := f.SyscallConn()
	if err != nil {
		return err
	}
	var callErr error
	err = conn.Control(func(fd uintptr) {
		for callErr = unix.EINTR; errors.Is(callErr, unix.EINTR); {
			callErr = call(int(fd))
		}
	})
	if err = errors.Join(err, callErr); err != nil {
		return &fs.PathError{Op: op, Path: f.Name(), Err: err}
	}
	return nil
}

func allocatedBytes(path string) (int64, error) {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return 0, &fs.PathError{Op: "stat", Path: path, Err: err}
	}
	return st.Blocks * 512, nil
}
