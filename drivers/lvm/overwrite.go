package lvm

import (
	"bytes"
	"errors"
	"io"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

// bytesPerStep is the amount written in one step. A call can be cancelled between steps.
const bytesPerStep = 256 << 20

// overwriteVolume durably fills an unused volume by calling write for consecutive ranges. It
// records its progress in the tag cairn.at, so that it can resume after a crash.
func (o *op) overwriteVolume(v *volume, write func(f *os.File, start, end int64) error) (err error) {
	f, err := os.OpenFile(v.Path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	resumeAt, err := v.numericTag("at")
	if err != nil {
		return err
	}
	size := int64(v.Size)
	for at, recorded := int64(resumeAt), int64(resumeAt); at < size; {
		end := min(at+bytesPerStep, size)
		if err := o.runModifyingStep("write blocks", func() error { return write(f, at, end) }); err != nil {
			return err
		}
		if at = end; at-recorded >= checkpointInterval && at < size {
			if err := o.runModifyingStep("flush", f.Sync); err != nil {
				return err
			}
			if err := o.setTags(v, "at="+strconv.FormatInt(at, 10)); err != nil {
				return err
			}
			recorded = at
		}
	}
	return o.runModifyingStep("flush", f.Sync)
}

// newRangeCopier returns a function that copies ranges from a volume. Ranges that are all zeros or
// beyond the end of the source are zeroed instead of written.
func newRangeCopier(from *os.File) func(to *os.File, start, end int64) error {
	return func(to *os.File, start, end int64) error { return copyBlocks(to, from, start, end) }
}

func copyBlocks(to, from *os.File, start, end int64) error {
	buffer, zeros := make([]byte, maxRecordSize), make([]byte, maxRecordSize)
	for at := start; at < end; at += maxRecordSize {
		part := buffer[:min(maxRecordSize, end-at)]
		n, err := from.ReadAt(part, at)
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		clear(part[n:])
		if bytes.Equal(part, zeros[:len(part)]) {
			err = zeroRange(to, at, at+int64(len(part)))
		} else {
			_, err = to.WriteAt(part, at)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// zeroRange zeroes a range of a device. The kernel offloads this to the disk if the disk guarantees
// zeros, and writes them itself otherwise. A plain discard would guarantee nothing.
func zeroRange(f *os.File, start, end int64) error {
	err := blockfile.Punch(f, drivers.Range{Start: start, End: end})
	if errors.Is(err, unix.EOPNOTSUPP) {
		err = unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_ZERO_RANGE|unix.FALLOC_FL_KEEP_SIZE, start, end-start)
	}
	return err
}
