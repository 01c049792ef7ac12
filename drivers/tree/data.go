package tree

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// chunk is how many bytes are copied between checks for cancellation.
const chunk = 16 << 20

// CopyData copies the first size bytes of in to the empty file out. It uses a reflink if requested
// and possible, and otherwise copies the data and preserves holes.
func CopyData(ctx context.Context, out, in *os.File, size int64, reflink bool) error {
	if HasFalseHoles(in) { // The kernel's copy would clone blocks, which those versions got wrong too.
		if err := readExtents(ctx, in, size, func(offset int64, data []byte) error {
			_, err := out.WriteAt(data, offset)
			return err
		}); err != nil {
			return err
		}
		return out.Truncate(size)
	}
	if reflink && unix.IoctlFileClone(int(out.Fd()), int(in.Fd())) == nil {
		return nil
	}
	return Extents(in, size, func(start, end int64) error {
		for _, f := range []*os.File{in, out} {
			if _, err := f.Seek(start, io.SeekStart); err != nil {
				return err
			}
		}
		return copyRange(ctx, in, out, end-start)
	}, func() error { return out.Truncate(size) })
}

// Extents calls the data callback for each data range of a file, in order, and skips holes. If the
// file has holes, it first calls the sparse callback once.
func Extents(file *os.File, size int64, data func(start, end int64) error, sparse func() error) error {
	fd := int(file.Fd())
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return fmt.Errorf("stat: %w", err)
	}
	if st.Blocks*512 >= size {
		return data(0, size)
	}
	if err := sparse(); err != nil {
		return err
	}
	if HasFalseHoles(file) {
		return findExtentsByReading(file, size, data)
	}
	for end := int64(0); end < size; {
		start, err := unix.Seek(fd, end, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return nil // The rest of the file is a hole.
		}
		if err != nil {
			return fmt.Errorf("seek data: %w", err)
		}
		if end, err = unix.Seek(fd, start, unix.SEEK_HOLE); err != nil {
			return fmt.Errorf("seek hole: %w", err)
		}
		if start >= size {
			return nil
		}
		end = min(end, size)
		if err := data(start, end); err != nil {
			return err
		}
	}
	return nil
}

// copyRange copies up to n bytes between the files' current offsets, and stops at the end of in.
// The kernel copies without a user-space buffer.
func copyRange(ctx context.Context, in, out *os.File, n int64) error {
	for n > 0 {
		if err := ctx.Err(); err != nil {
			return err
		}
		copied, err := io.CopyN(out, in, min(n, chunk))
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		n -= copied
	}
	return nil
}
