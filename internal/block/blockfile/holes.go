package blockfile

import (
	"errors"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// MinHoleSearch is a length below which it does not pay to search for the end of data. SEEK_HOLE
// takes no limit, so its cost depends on the size of the file and not on that of the range.
const MinHoleSearch = 1 << 20

// DataRanges returns the parts of r in which a file may have data. If r is no longer than
// minHoleSearch, it omits only the hole at its start. It moves the file's offset.
func DataRanges(f *os.File, r drivers.Range, minHoleSearch int64) (found []drivers.Range, err error) {
	for at := r.Start; at < r.End; {
		start, err := seek(f, at, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) || err == nil && start >= r.End {
			break
		} else if err != nil {
			return nil, err
		}
		if at = r.End; r.Len() > minHoleSearch {
			if at, err = seek(f, start, unix.SEEK_HOLE); err != nil {
				return nil, err
			}
		}
		found = block.AppendRange(found, drivers.Range{Start: start, End: min(at, r.End)})
	}
	return found, nil
}

func seek(f *os.File, offset int64, whence int) (found int64, err error) {
	err = Control(f, "seek", func(fd int) error {
		found, err = unix.Seek(fd, offset, whence)
		return err
	})
	return found, err
}

// Punch deallocates a range, which then reads as zeros. The error is unix.EOPNOTSUPP if the file
// system or device cannot do that.
func Punch(f *os.File, r drivers.Range) error { return Fallocate(f, unix.FALLOC_FL_PUNCH_HOLE, r) }

// Fallocate is the system call, without a change of the file's length.
func Fallocate(f *os.File, mode uint32, r drivers.Range) error {
	return Control(f, "fallocate", func(fd int) error { return unix.Fallocate(fd, mode|unix.FALLOC_FL_KEEP_SIZE, r.Start, r.Len()) })
}

// Control runs a system call on a file that may be closed concurrently, and repeats it after EINTR.
func Control(f *os.File, op string, call func(fd int) error) error {
	conn, err := f.SyscallConn()
	if err != nil {
		return err
	}
	var callErr error
	err = conn.Control(func(fd uintptr) { callErr = IgnoringEINTR(func() error { return call(int(fd)) }) })
	if err = errors.Join(err, callErr); err != nil {
		return &fs.PathError{Op: op, Path: f.Name(), Err: err}
	}
	return nil
}
