package node

// A read-only mount of a device node does not prevent writes to the device, so the plugin makes the
// device itself read-only.

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/attach"
)

func publishesDevice(m *mountinfo.Info, device string) bool {
	return isDeviceNode(m) && m.Root == "/"+filepath.Base(device)
}

// setDeviceMode prepares a raw device for a pod. It fails if another pod has it in the other mode.
func (s *Service) setDeviceMode(ctx context.Context, volume, device string, isReadOnly bool) error {
	mounts, err := mountinfo.GetMounts(func(m *mountinfo.Info) (skip, stop bool) { return !publishesDevice(m, device), false })
	if err != nil {
		return err
	}
	// The kubelet adds a writable mount of its own to each target, even to a read-only one.
	hasReader := slices.ContainsFunc(mounts, func(m *mountinfo.Info) bool { return hasOption(m.Options, "ro") })
	if len(mounts) > 0 && hasReader != isReadOnly {
		return fmt.Errorf("volume %s: is %w at %s, and a raw device cannot be both read-only and writable; give its pods the same readOnly, or use a clone",
			volume, cairn.ErrInUse, mounts[0].Mountpoint)
	}
	return s.setReadOnlyFlag(ctx, device, isReadOnly)
}

// clearReadOnlyFlag must precede the removal of a volume's device. The kernel would retain the flag
// for the next user of the device's number.
func (s *Service) clearReadOnlyFlag(ctx context.Context, volume string) error {
	device, err := attach.Find(volume)
	if device == "" {
		return err
	}
	if err := s.setReadOnlyFlag(ctx, device, false); !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.ENXIO) {
		return err
	}
	return nil // The device is gone.
}

func (s *Service) setReadOnlyFlag(ctx context.Context, device string, isReadOnly bool) error {
	flag := 0
	if isReadOnly {
		flag = 1
	}
	current, err := os.ReadFile(filepath.Join("/sys/class/block", filepath.Base(device), "ro"))
	if err != nil || string(current) == fmt.Sprintln(flag) {
		return err
	}
	_, err = s.probe(ctx, fmt.Sprint("read-only ", device, " ", flag), device, func() (any, error) {
		file, err := os.OpenFile(device, os.O_RDONLY|unix.O_NONBLOCK, 0)
		if err != nil {
			return nil, err
		}
		return nil, errors.Join(unix.IoctlSetPointerInt(int(file.Fd()), unix.BLKROSET, flag), file.Close())
	})
	return err
}
