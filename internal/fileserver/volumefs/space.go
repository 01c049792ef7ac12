package volumefs

import (
	"context"
	"fmt"
	"os"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	limitInterval = time.Second
	// lowSpace is the free space below which it matters what the pools have not received yet.
	lowSpace = 4 * dirtyBytes
	// lastBlocks stay free until clients use them, so that an NFS server can record its clients.
	lastBlocks = 1 << 20 / blockSize

	ioctlSetReserved = 0xc0105872 // XFS_IOC_SET_RESBLKS
	ioctlGetReserved = 0x80105873 // XFS_IOC_GET_RESBLKS
)

// reservedBlocks is struct xfs_fsop_resblks.
type reservedBlocks struct{ total, unused int64 }

// thinDevice is a device whose pools may have less space than its size.
type thinDevice interface {
	// Available returns how many bytes of new data the pools can store.
	Available() int64
	// BeginMount keeps writes from waiting for space, until end is called.
	BeginMount() (end func())
}

// spaceLimit hides the free blocks that the pools cannot store, by adding them to the reserved blocks
// of XFS. That setting exists only in memory.
type spaceLimit struct {
	// updating keeps an unmount from overlapping an update, whose open directory would defer it.
	updating sync.Mutex
	lastFree int64 // guarded by updating

	mu      sync.Mutex
	initial int64 // the blocks that XFS has reserved by itself
	hidden  int64 // in blocks; changing it needs both locks
}

// freeBlocks returns how many blocks clients could write if the pools had the space.
func (f *fileSystem) freeBlocks() (int64, error) {
	f.limit.mu.Lock()
	defer f.limit.mu.Unlock()
	var stat unix.Statfs_t
	err := unix.Statfs(f.point, &stat)
	return int64(stat.Bavail) + f.limit.hidden, err
}

// followFreeSpace limits the free space to that of the pools, until f is closed.
func (f *fileSystem) followFreeSpace() {
	tick := time.NewTicker(limitInterval)
	defer tick.Stop()
	for isFailing := false; f.mode != readOnly; {
		err := f.limitFreeSpace()
		if err != nil && !isFailing && !f.isBroken.Load() {
			f.logger.Warn("cannot limit the free space of a share to that of its pools; clients will wait if those fill up", "error", err)
		}
		isFailing = err != nil
		select {
		case <-f.closed:
			return
		case <-tick.C:
		}
	}
}

func (f *fileSystem) limitFreeSpace() error {
	device, ok := f.current.get().(thinDevice)
	if !ok {
		return nil
	}
	available := device.Available()
	f.limit.updating.Lock()
	defer f.limit.updating.Unlock()
	if f.isBroken.Load() {
		return nil
	}
	free, err := f.freeBlocks()
	if err != nil {
		return err
	}
	excess := func() int64 { return max(0, min(free-available/blockSize, max(f.limit.hidden, free-lastBlocks))) }
	if available < lowSpace && free != f.limit.lastFree {
		// The sync may wait for space, so a lower limit must apply before it.
		if err := f.hideBlocks(max(f.limit.hidden, excess())); err != nil {
			return err
		}
		// The pools count neither dirty pages, nor deleted files until the log has been written.
		if err := f.sync(context.Background()); err != nil {
			return err
		}
		f.limit.lastFree, available = free, device.Available()
	}
	return f.hideBlocks(excess())
}

func (f *fileSystem) hideBlocks(blocks int64) error {
	if blocks == f.limit.hidden {
		return nil
	}
	return f.withMountPoint(func(dir *os.File) error { return f.reserveBlocks(dir, blocks) })
}

// withMountPoint calls use unless the file system has been unmounted. The caller holds limit.updating.
func (f *fileSystem) withMountPoint(use func(dir *os.File) error) error {
	dir, err := os.Open(f.point)
	if err != nil {
		return err
	}
	defer dir.Close()
	// After an unmount by an operator, the directory belongs to one of the node's own file systems.
	var stat unix.Stat_t
	if err := unix.Fstat(int(dir.Fd()), &stat); err != nil || stat.Dev != f.deviceNumber {
		return err
	}
	return use(dir)
}

func (f *fileSystem) reserveBlocks(dir *os.File, blocks int64) error {
	f.limit.mu.Lock()
	defer f.limit.mu.Unlock()
	var reserved reservedBlocks
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, dir.Fd(), ioctlGetReserved, uintptr(unsafe.Pointer(&reserved))); errno != 0 {
		return fmt.Errorf("read the reserved blocks: %w", errno)
	}
	if f.limit.initial == 0 {
		f.limit.initial = reserved.total
	}
	reserved.total = f.limit.initial + blocks
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, dir.Fd(), ioctlSetReserved, uintptr(unsafe.Pointer(&reserved))); errno != 0 {
		return fmt.Errorf("reserve blocks: %w", errno)
	}
	f.limit.hidden = blocks
	return nil
}
