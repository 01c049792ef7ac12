package process

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// SetIOFlusher tells the kernel that this process serves block I/O. Otherwise an allocation can
// wait for the writeback of pages that only this process can write. The flag belongs to a thread;
// new threads and children inherit it.
func SetIOFlusher() error {
	if _, _, errno := syscall.AllThreadsSyscall6(unix.SYS_PRCTL, unix.PR_SET_IO_FLUSHER, 1, 0, 0, 0, 0); errno != 0 && !isIOFlusher() {
		remedy := "grant CAP_SYS_RESOURCE"
		if errno == syscall.ENOTSUP { // With cgo, Go does not know all threads.
			remedy = "build Cairn with CGO_ENABLED=0"
		}
		return fmt.Errorf("I/O flusher flag: %w; %s, or volumes that this machine uses can hang when its memory is short", errno, remedy)
	}
	return nil
}

// isIOFlusher finds the flag that a server has inherited from the one that it has replaced.
// PR_GET_IO_FLUSHER would need the capability, which that server has dropped.
func isIOFlusher() bool {
	const flusherFlags = 0x80000 | 0x100000 // PF_MEMALLOC_NOIO and PF_LOCAL_THROTTLE
	stat, err := os.ReadFile("/proc/self/stat")
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	if err != nil || len(fields) < 7 { // The caller then warns.
		return false
	}
	flags, err := strconv.ParseUint(fields[6], 10, 32)
	return err == nil && flags&flusherFlags == flusherFlags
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
