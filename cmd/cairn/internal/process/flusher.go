package process

import (
	"fmt"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// SetIOFlusher tells the kernel that this process serves block I/O. Otherwise an allocation can
// wait for the writeback of pages that only this process can write. The flag belongs to a thread;
// new threads and children inherit it.
func SetIOFlusher() error {
	if _, _, errno := syscall.AllThreadsSyscall6(unix.SYS_PRCTL, unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0, 0); errno != 0 {
		remedy := "grant CAP_SYS_RESOURCE"
		if errno == syscall.ENOTSUP { // With cgo, Go does not know all threads.
			remedy = "build Cairn with CGO_ENABLED=0"
		}
		return fmt.Errorf("I/O flusher flag: %w; %s, or volumes that this machine uses can hang when its memory is short", errno, remedy)
	}
	return nil
}

// DropResourceCapability gives up CAP_SYS_RESOURCE, which exempts a process from the quotas of
// ext4. If keepForChildren is set, programs that run as root still get it.
func DropResourceCapability(keepForChildren bool) error {
	const bit = 1 << unix.CAP_SYS_RESOURCE
	header, sets := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, [2]unix.CapUserData{}
	if err := unix.Capget(&header, &sets[0]); err != nil {
		return fmt.Errorf("capabilities: %w", err)
	}
	if sets[0].Permitted&bit == 0 {
		return nil
	}
	sets[0].Effective &^= bit
	if !keepForChildren {
		sets[0].Permitted &^= bit
		sets[0].Inheritable &^= bit
	}
	_, _, errno := syscall.AllThreadsSyscall(unix.SYS_CAPSET, uintptr(unsafe.Pointer(&header)), uintptr(unsafe.Pointer(&sets[0])), 0)
	if errno == 0 && !keepForChildren && unix.Geteuid() == 0 {
		_, _, errno = syscall.AllThreadsSyscall(unix.SYS_PRCTL, unix.PR_CAPBSET_DROP, unix.CAP_SYS_RESOURCE, 0)
	}
	if errno != 0 {
		return fmt.Errorf("drop CAP_SYS_RESOURCE: %w; quotas on ext4 may not apply", errno)
	}
	return nil
}
