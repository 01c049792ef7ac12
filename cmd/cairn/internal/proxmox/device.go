package proxmox

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/hypervisor"
	"github.com/cairn-storage/cairn/rpc/attach"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// runDir contains the locks, and the copies of the client configurations.
	runDir = "/run/cairn/proxmox"
	// closeTimeout is how long udev, a lazy unmount or an exiting QEMU may take to close a device.
	closeTimeout = 10 * time.Second
	pollInterval = 50 * time.Millisecond
)

// withLock excludes the other processes of this host that use the same name.
func withLock(ctx context.Context, name string, run func() error) error {
	return hypervisor.WithLock(ctx, runDir, name, run)
}

// readLink returns the ID of the volume or snapshot behind a link, or "" if there is no link.
func readLink(link string) (string, error) {
	target, err := os.Readlink(link)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	return strings.TrimPrefix(target, attach.StablePath("")), err
}

func removeDeviceWhenClosed(ctx context.Context, id string) error {
	patience, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	isOpen := func(err error) bool { return errors.Is(err, cairn.ErrInUse) }
	return hypervisor.Retry(patience, 4*pollInterval, isOpen, func() error { return removeDevice(ctx, id) })
}

// removeDevice returns cairn.ErrInUse while the device is mounted or open.
func removeDevice(ctx context.Context, id string) error {
	if err := checkClosed(id); err != nil {
		return err
	}
	return attach.Disconnect(ctx, id)
}

// checkClosed finds programs such as QEMU, which open a device without O_EXCL. It ignores the relay,
// which has the ID as an argument.
func checkClosed(id string) error {
	device, err := attach.Find(id)
	if err != nil || device == "" {
		return err
	}
	descriptors, err := filepath.Glob("/proc/[0-9]*/fd/*")
	if err != nil {
		return err
	}
	for _, descriptor := range descriptors {
		// Both reads fail if the process has exited meanwhile.
		if target, err := os.Readlink(descriptor); err != nil || target != device {
			continue
		}
		process := filepath.Dir(filepath.Dir(descriptor))
		line, err := os.ReadFile(process + "/cmdline")
		if args := strings.Split(string(line), "\x00"); err == nil && !slices.Contains(args, id) {
			return fmt.Errorf("%s is %w by process %s (%.40s)", device, cairn.ErrInUse, filepath.Base(process), args[0])
		}
	}
	return nil
}

// flushDevice writes this host's cache of a volume, if it has a device.
func flushDevice(id string) error {
	device, err := attach.Find(id)
	if err != nil || device == "" {
		return err
	}
	file, err := os.Open(device)
	if err != nil {
		return err
	}
	defer file.Close()
	return file.Sync()
}

// awaitDeviceSize returns when this host's device of a volume, if it has one, has grown.
func awaitDeviceSize(ctx context.Context, id string, size int64) error {
	device, err := attach.Find(id)
	if err != nil || device == "" {
		return err
	}
	file, err := os.Open(device)
	if err != nil {
		return err
	}
	defer file.Close()
	return hypervisor.Retry(ctx, pollInterval, isTransient, func() error {
		current, err := file.Seek(0, io.SeekEnd)
		if err != nil || current >= size {
			return err
		}
		return fmt.Errorf("%s: still has %d bytes, but its volume has %d; repeat the resize: %w", device, current, size, cairn.ErrTimeout)
	})
}

// noteMissingLVMFilter is for NVMe disks, which Proxmox's default filter does not reject.
func (p *Plugin) noteMissingLVMFilter(volume *pb.Share) {
	const path = "/etc/lvm/lvm.conf"
	if volume.GetProtocol() != string(cairn.ProtocolNVMe) {
		return
	}
	if text, err := os.ReadFile(path); err == nil && !strings.Contains(string(text), attach.GuestDir) {
		p.Notef(`%s: warning: this host's LVM scans it; add "r|%s|" to global_filter in %s`, p.Disk, attach.GuestDir, path)
	}
}
