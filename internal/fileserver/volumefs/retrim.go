package volumefs

import (
	"errors"
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// retrimStep and minRetrim limit the requests of one call, during which older kernels lock an
	// allocation group.
	retrimStep, minRetrim = 2 << 30, 256 << 10
	retrimInterval        = time.Second

	ioctlTrim = 0xc0185879 // FITRIM
)

// trimRequest is struct fstrim_range.
type trimRequest struct{ start, length, minLength int64 }

// retrim trims the free space once, because the previous mount may have abandoned trims.
func (f *fileSystem) retrim() {
	if f.trimmer == nil || !f.trimmer.sparse().FindsHoles() {
		return
	}
	for start, size := int64(0), f.device.Size(); start < size; start += retrimStep {
		select {
		case <-f.closed:
			return
		case <-time.After(retrimInterval):
		}
		if err := f.trimFreeSpace(start); err != nil {
			// EINVAL means that the file system ends before its device.
			if !errors.Is(err, unix.EINVAL) && !f.isBroken.Load() {
				f.logger.Warn("cannot trim a share; deleted files may use space in its pools until the next mount", "error", err)
			}
			return
		}
	}
}

func (f *fileSystem) trimFreeSpace(start int64) error {
	f.limit.updating.Lock()
	defer f.limit.updating.Unlock()
	if f.isBroken.Load() {
		return nil
	}
	return f.withMountPoint(func(dir *os.File) error {
		request := trimRequest{start, retrimStep, minRetrim}
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, dir.Fd(), ioctlTrim, uintptr(unsafe.Pointer(&request))); errno != 0 {
			return errno
		}
		return nil
	})
}
