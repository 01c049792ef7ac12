package volumefs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// CheckMachine returns why this machine cannot mount volumes, or nil.
func CheckMachine() error {
	if os.Geteuid() != 0 {
		return errors.New("its server does not run as root")
	}
	if _, err := tool.Find("mkfs.xfs"); err != nil {
		return errors.New("mkfs.xfs is missing; install xfsprogs")
	}
	for _, device := range []string{"/dev/fuse", "/dev/loop-control"} {
		fd, err := unix.Open(device, unix.O_RDWR|unix.O_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("%s: %w; load the kernel modules fuse and loop", device, err)
		}
		_ = unix.Close(fd) // Nothing was written.
	}
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		return fmt.Errorf("size of the memory: %w", err)
	}
	if err := checkMemoryLimit(os.DirFS("/"), uint64(info.Totalram)*uint64(info.Unit)); err != nil {
		return err
	}
	fd, err := unix.Fsopen("xfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return fmt.Errorf("XFS cannot be mounted: %w; load the kernel module xfs, and grant CAP_SYS_ADMIN", err)
	}
	return unix.Close(fd)
}

// checkMemoryLimit rejects a tight limit of cgroup v1, which does not throttle writers. Its reclaim
// waits for the pages that this process has to write, and that deadlock survives kill -9.
func checkMemoryLimit(root fs.FS, totalBytes uint64) error {
	groups, err := fs.ReadFile(root, "proc/self/cgroup")
	_, rest, isVersion1 := strings.Cut(string(groups), ":memory:")
	if !isVersion1 {
		return unlessAbsent(err)
	}
	const hierarchy = "sys/fs/cgroup/memory"
	group, _, _ := strings.Cut(rest, "\n")
	stat, err := fs.ReadFile(root, path.Join(hierarchy, group, "memory.stat"))
	if errors.Is(err, fs.ErrNotExist) { // A container sees its own group at the top.
		stat, err = fs.ReadFile(root, path.Join(hierarchy, "memory.stat"))
	}
	if err != nil {
		return unlessAbsent(err)
	}
	var limit uint64
	_, rest, _ = strings.Cut(string(stat), "hierarchical_memory_limit ")
	if _, err := fmt.Sscan(rest, &limit); err != nil {
		return fmt.Errorf("memory limit: %w", err)
	}
	if limit < totalBytes/2 {
		return fmt.Errorf("cgroup v1 limits its server to %s, under which a mounted volume can deadlock; use cgroup v2, or remove the limit", cairn.FormatSize(int64(limit)))
	}
	return nil
}

func unlessAbsent(err error) error {
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return fmt.Errorf("memory limit: %w", err)
}
