package blockfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"unsafe"

	"golang.org/x/sys/unix"
)

// FileID returns a value that differs for a copy of the file, and survives a reboot. It is empty for
// a block device, and if the file system records no creation time.
func (f File) FileID() (string, error) {
	st, err := f.Statx(unix.STATX_BTIME)
	if err != nil {
		return "", err
	}
	if f.IsBlock || st.Mask&unix.STATX_BTIME == 0 {
		return "", nil
	}
	return fmt.Sprintf("%d@%d.%09d", st.Ino, st.Btime.Sec, st.Btime.Nsec), nil
}

// CacheID returns a value that changes, within one boot, when the file system is mounted again or
// the block device is created again. Both discard the page cache. It is 0 if it cannot be known.
//
// The value is the inode number of a directory in sysfs, which does not reuse them. A mount ID would
// also change with each mount namespace, and so with each start of a service.
func (f File) CacheID() (uint64, error) {
	var st unix.Stat_t
	dir, err := f.findSysfsDir()
	if err == nil && dir != "" {
		err = unix.Stat(dir, &st)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, fmt.Errorf("identify the mount: %w", err)
	}
	return st.Ino, nil
}

// findSysfsDir returns the directory of the device or the mounted file system, or "" if it has none.
func (f File) findSysfsDir() (string, error) {
	st, err := f.fstat()
	if err != nil {
		return "", err
	}
	switch {
	case f.IsBlock:
		return sysfsDevice(st.Rdev), nil
	case f.fsType == unix.EXT4_SUPER_MAGIC:
		device, err := os.Readlink(sysfsDevice(st.Dev))
		return "/sys/fs/ext4/" + filepath.Base(device), err
	case f.fsType == unix.XFS_SUPER_MAGIC:
		device, err := os.Readlink(sysfsDevice(st.Dev))
		return "/sys/fs/xfs/" + filepath.Base(device), err
	case f.fsType == unix.BTRFS_SUPER_MAGIC:
		return BtrfsSysfsDir(f.File)
	}
	return "", nil
}

func sysfsDevice(number uint64) string {
	return fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(number), unix.Minor(number))
}

// BtrfsSysfsDir returns the sysfs directory of the btrfs that contains f.
func BtrfsSysfsDir(f *os.File) (string, error) {
	const fsInfo = 0x8400941f // BTRFS_IOC_FS_INFO
	var info [1024]byte       // two uint64s, then the file system's UUID
	if err := Control(f, "query btrfs", func(fd int) error {
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), fsInfo, uintptr(unsafe.Pointer(&info))); errno != 0 {
			return errno
		}
		return nil
	}); err != nil {
		return "", err
	}
	id := info[16:32]
	return fmt.Sprintf("/sys/fs/btrfs/%x-%x-%x-%x-%x", id[:4], id[4:6], id[6:8], id[8:10], id[10:]), nil
}
