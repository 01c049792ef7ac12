package node

// A read-only mount of a device node does not prevent writes to the device. So the device itself is
// read-only while it has such a mount. The kernel retains that flag for the device's next volume, so
// it is set only after the mount and cleared before the unmount.

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

func publishesDevice(m *mountinfo.Info, device string) bool {
	return isDeviceNode(m) && m.Root == "/"+filepath.Base(device)
}

// checkSameMode returns an error if a pod has the device in the other mode.
func checkSameMode(volume, device string, isReadOnly bool) error {
	others, err := mountinfo.GetMounts(func(m *mountinfo.Info) (skip, stop bool) {
		return !publishesDevice(m, device) || hasOption(m.Options, "ro") == isReadOnly, false
	})
	if len(others) > 0 {
		return fmt.Errorf("volume %s: is %w at %s, and a raw device cannot be both read-only and writable; give its pods the same readOnly, or use a clone",
			volume, cairn.ErrInUse, others[0].Mountpoint)
	}
	return err
}

// protectDevice sets or clears the flag of a device that m publishes read-only. It changes nothing
// for other mounts, or while another pod needs the flag as it is.
func protectDevice(m *mountinfo.Info, isProtected bool) error {
	if !isDeviceNode(m) || !hasOption(m.Options, "ro") {
		return nil
	}
	// Mount propagation can show one target at several paths, so compare the files beneath them.
	all, err := mountinfo.GetMounts(nil)
	if err != nil {
		return err
	}
	for _, other := range all {
		if isSameSource(m, other) && (!isProtected || !hasOption(other.Options, "ro")) && coveredFile(all, other) != coveredFile(all, m) {
			return nil
		}
	}
	fd, err := unix.Open(m.Mountpoint, unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	switch {
	case !isProtected && (errors.Is(err, unix.ENXIO) || errors.Is(err, unix.ENODEV)):
		return nil // The flag has vanished with the device.
	case err != nil:
		return fmt.Errorf("open %s: %w", m.Mountpoint, err)
	}
	flag := 0
	if isProtected {
		flag = 1
	}
	return errors.Join(unix.IoctlSetPointerInt(fd, unix.BLKROSET, flag), unix.Close(fd))
}

// coveredFile identifies the file on which m is mounted.
func coveredFile(all []*mountinfo.Info, m *mountinfo.Info) string {
	for _, parent := range all {
		if parent.ID == m.Parent {
			return fmt.Sprint(parent.Major, ":", parent.Minor, filepath.Join(parent.Root, strings.TrimPrefix(m.Mountpoint, parent.Mountpoint)))
		}
	}
	return m.Mountpoint
}
