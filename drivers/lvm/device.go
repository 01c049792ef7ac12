package lvm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

// deviceUsers tracks the users of snapshot devices, so that a device is deactivated after its last
// user.
type deviceUsers struct {
	mu    sync.Mutex
	users map[deviceUser]bool
}

// deviceUser identifies a user of a snapshot's device: a stream, or the exporters if stream is nil.
type deviceUser struct {
	volume string
	stream *op
}

// addOrRemoveUser adds or removes a user, and reports whether the device still has any users.
func (d *deviceUsers) addOrRemoveUser(u deviceUser, needed bool) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.users == nil {
		d.users = make(map[deviceUser]bool)
	}
	if d.users[u] = true; !needed {
		delete(d.users, u)
	}
	for other := range d.users {
		if other.volume == u.volume {
			return true
		}
	}
	return false
}

// activateSnapshot registers a user of the snapshot and activates its device.
func (o *op) activateSnapshot(v volume, stream *op) error {
	_, err := calls.Do(o.ctx, &o.calls, "device "+v.Name, func() (struct{}, error) {
		o.devices.addOrRemoveUser(deviceUser{v.Name, stream}, true)
		return struct{}{}, o.runLVM("lvchange", "-a", "y", "-K", o.lvPath(v.Name))
	})
	return err
}

// deactivateSnapshot unregisters a user of the snapshot and deactivates its device if no user
// remains. A device that is still open stays active.
func (o *op) deactivateSnapshot(name string, stream *op) error {
	_, err := calls.Do(o.ctx, &o.calls, "device "+name, func() (struct{}, error) {
		if o.devices.addOrRemoveUser(deviceUser{name, stream}, false) {
			return struct{}{}, nil
		}
		err := o.runLVM("lvchange", "-a", "n", o.lvPath(name))
		if errors.Is(err, errVolumeNotFound) || errors.Is(err, cairn.ErrInUse) {
			err = nil
		}
		return struct{}{}, err
	})
	return err
}

// openSnapshot opens a snapshot's device for a stream. The caller must call done to close it.
func (o *op) openSnapshot(v volume) (f *os.File, done func() error, err error) {
	if err := o.activateSnapshot(v, o); err != nil {
		return nil, nil, err
	}
	if f, err = os.Open(v.Path); err != nil {
		return nil, nil, errors.Join(err, o.withoutCancel().deactivateSnapshot(v.Name, o))
	}
	return f, func() error { return errors.Join(f.Close(), o.withoutCancel().deactivateSnapshot(v.Name, o)) }, nil
}

// withoutCancel returns a copy of o for cleanup that must run even after cancellation.
func (o *op) withoutCancel() *op {
	return &op{store: o.store, ctx: context.WithoutCancel(o.ctx), id: o.id}
}

// sysfsDir returns the sysfs directory of a block device. ok is false if path is not a block
// device.
func sysfsDir(sys, path string) (dir string, ok bool) {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil || st.Mode&unix.S_IFMT != unix.S_IFBLK {
		return "", false
	}
	return filepath.Join(sys, "dev", "block", fmt.Sprintf("%d:%d", unix.Major(st.Rdev), unix.Minor(st.Rdev))), true
}

// isSuspended reports whether a device-mapper device is suspended, which blocks all its I/O.
func isSuspended(path string) bool {
	dir, ok := sysfsDir("/sys", path)
	if !ok {
		return false
	}
	content, err := os.ReadFile(filepath.Join(dir, "dm", "suspended"))
	return err == nil && strings.TrimSpace(string(content)) == "1"
}

// flushDevice makes the writes to a volume durable and visible in the thin pool's metadata. An
// inactive volume has nothing to flush.
func flushDevice(v volume) error {
	f, err := os.Open(v.Path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// discardAndZero zeroes a range of a thin volume and returns as many blocks as possible to the thin
// pool. The pool silently ignores some discards, such as partial blocks, so after a discard the
// range is read back and any remaining data is overwritten.
func discardAndZero(f *os.File, start, end int64) error {
	err := blockfile.Punch(f, drivers.Range{Start: start, End: end})
	if err == nil || !errors.Is(err, unix.EOPNOTSUPP) {
		return err
	}
	const blkDiscard = 0x1277 // BLKDISCARD of linux/fs.h
	area := [2]uint64{uint64(start), uint64(end - start)}
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), blkDiscard, uintptr(unsafe.Pointer(&area))); errno != 0 && errno != unix.EOPNOTSUPP {
		return fmt.Errorf("%s: discard: %w", f.Name(), errno)
	}
	buffer, zeros := make([]byte, maxRecordSize), make([]byte, maxRecordSize)
	for at := start; at < end; at += maxRecordSize {
		part := buffer[:min(maxRecordSize, end-at)]
		if _, err := f.ReadAt(part, at); err != nil {
			return err
		}
		if !bytes.Equal(part, zeros[:len(part)]) {
			if _, err := f.WriteAt(zeros[:len(part)], at); err != nil {
				return err
			}
		}
	}
	return nil
}

// InspectDevice returns the size of a volume's device, which is whole extents, and whether the kernel
// or a program has claimed it. udev causes that if it assembles a RAID array that a guest has written.
func (p *store) InspectDevice(object drivers.Object) (size int64, isClaimed bool, err error) {
	if p.files != nil { // The driver's own mount claims the device of a share.
		return 0, false, nil
	}
	// Closing a device that was open for writing would cause an event of udev.
	device, err := os.OpenFile(object.Root, os.O_RDONLY|unix.O_EXCL, 0)
	if isClaimed = errors.Is(err, unix.EBUSY); isClaimed {
		device, err = os.Open(object.Root)
	}
	if err != nil {
		return 0, false, calls.Classify(err)
	}
	defer device.Close()
	size, err = device.Seek(0, io.SeekEnd)
	return size, isClaimed, err
}
