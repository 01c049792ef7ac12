package blockfile

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
)

// Device is the lowest layer of a volume. It implements block.Device. System calls cannot be
// cancelled, so it ignores contexts.
type Device struct {
	File File
	// MinHoleSearch is passed to DataRanges.
	MinHoleSearch int64

	size        atomic.Int64
	lacksNoWait atomic.Bool // set if the file does not support RWF_NOWAIT
}

// OpenDevice is like Open. The device has the size of the file.
func OpenDevice(path string, readOnly bool) (*Device, error) {
	return openDevice(path, readOnly, !readOnly)
}

// OpenSharedDevice opens a device for writing, even if it has another writer.
func OpenSharedDevice(path string) (*Device, error) { return openDevice(path, false, false) }

func openDevice(path string, readOnly, isExclusive bool) (*Device, error) {
	file, err := open(path, readOnly, isExclusive)
	if err != nil {
		return nil, err
	}
	size, err := file.Seek(0, io.SeekEnd)
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	d := &Device{File: file}
	d.SetSize(size)
	return d, nil
}

// Close closes the file without syncing it.
func (d *Device) Close() error { return d.File.Close() }

// Size implements block.Reader.
func (d *Device) Size() int64 { return d.size.Load() }

// SetSize changes how much of the file is the volume.
func (d *Device) SetSize(size int64) { d.size.Store(size) }

// Read implements block.Reader.
func (d *Device) Read(_ context.Context, p []byte, offset int64) error {
	_, err := d.File.ReadAt(p, offset)
	if errors.Is(err, io.EOF) {
		return fmt.Errorf("the device is shorter than the volume: %w", io.ErrUnexpectedEOF)
	}
	return err
}

// TryRead implements block.CachedReader with the page cache.
func (d *Device) TryRead(p []byte, offset int64) bool {
	if d.lacksNoWait.Load() {
		return false
	}
	var n int
	err := Control(d.File.File, "read", func(fd int) (err error) {
		n, err = unix.Preadv2(fd, [][]byte{p}, offset, unix.RWF_NOWAIT)
		return err
	})
	if errors.Is(err, unix.EOPNOTSUPP) {
		d.lacksNoWait.Store(true)
	}
	return err == nil && n == len(p) && d.File.CheckLength() == nil
}

// Prefetch asks the kernel to read a range into the page cache.
func (d *Device) Prefetch(r drivers.Range) error {
	return Control(d.File.File, "fadvise", func(fd int) error { return unix.Fadvise(fd, r.Start, r.Len(), unix.FADV_WILLNEED) })
}

// Extents implements block.Reader. Where holes cannot be trusted, it reports data. After a
// truncation, the read then returns the error, or gets the data from a mirror.
func (d *Device) Extents(_ context.Context, r drivers.Range) ([]drivers.Range, error) {
	if !d.File.hasHoles {
		return []drivers.Range{r}, nil
	}
	found, err := DataRanges(d.File.File, r, d.MinHoleSearch)
	if errors.Is(err, unix.EINVAL) || d.File.CheckLength() != nil {
		found, err = []drivers.Range{r}, nil
	}
	return found, err
}

// FindsHoles reports whether Extents is known to omit holes. Any file system may report them as data.
func (d *Device) FindsHoles() bool {
	switch d.File.fsType {
	case unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.TMPFS_MAGIC:
		return d.File.hasHoles
	}
	return false
}

// Write implements block.Device.
func (d *Device) Write(_ context.Context, p []byte, offset int64) error {
	_, err := d.File.WriteAt(p, offset)
	return err
}

// Zero implements block.Device.
func (d *Device) Zero(_ context.Context, r drivers.Range, mayPunch bool) error {
	return d.File.Zero(r.Start, r.Len(), mayPunch, false)
}

// Flush implements block.Device. The kernel reports lost writes to only one call.
func (d *Device) Flush(context.Context) error { return d.File.SyncData() }

// DiscardChunks discards the block device's units of allocation that lie completely within a range.
func (d *Device) DiscardChunks(r drivers.Range) error {
	chunk, err := d.File.readQueueLimit("discard_granularity")
	if err != nil || chunk == 0 {
		return err
	}
	return d.discard(drivers.Range{Start: (r.Start + chunk - 1) / chunk * chunk, End: r.End / chunk * chunk})
}

// discard frees a range as far as the device supports it. Its contents are then undefined.
func (d *Device) discard(r drivers.Range) (err error) {
	const sector = 4096 // the largest sector size of any device
	first, end := (r.Start+sector-1)/sector*sector, r.End/sector*sector
	switch {
	case !d.File.IsBlock:
		err = Punch(d.File.File, r)
	case first < end:
		// Punching a hole needs write-zeroes, but thin LVM and many disks support only discard.
		byteRange := [2]uint64{uint64(first), uint64(end - first)}
		err = Control(d.File.File, "discard", func(fd int) error {
			if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.BLKDISCARD, uintptr(unsafe.Pointer(&byteRange))); errno != 0 {
				return errno
			}
			return nil
		})
	}
	if errors.Is(err, unix.EOPNOTSUPP) {
		return nil
	}
	return err
}
