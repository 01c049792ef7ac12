package disk

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/nbd/client"
)

const loopPrefix, loopControl = "/dev/loop", "/dev/loop-control"

// loopDriver presents a volume as a loop device on a FUSE file, for kernels without NBD.
type loopDriver struct{ file *fuseFile }

// loopLink returns the path of a symbolic link whose target is the name of the volume's FUSE file.
// That name is unique, so containers that share a kernel do not find each other's devices.
func loopLink(volume string) string { return filepath.Join(Dir, "volume-"+volume+".loop") }

func (d *loopDriver) attachVolume(volume string, server *client.Client, socket *os.File) (string, error) {
	switch device, err := findLoop(volume); {
	case err != nil:
		return "", err
	case device != "":
		return "", fmt.Errorf("volume %s: already has the device %s: %w", volume, device, cairn.ErrInUse)
	}
	name := "cairn-" + volume + "-" + rand.Text()
	if err := errors.Join(Forget(volume), os.Symlink(name, loopLink(volume))); err != nil {
		return "", fmt.Errorf("device for volume %s: %w", volume, err)
	}
	device, err := d.createDevice(name, server, socket)
	if err != nil {
		return "", fmt.Errorf("device for volume %s: this kernel has no NBD driver, and a loop device on FUSE failed: %w", volume, err)
	}
	return device, nil
}

func (d *loopDriver) createDevice(name string, server *client.Client, socket *os.File) (string, error) {
	conn, err := net.FileConn(socket)
	if err != nil {
		return "", err
	}
	d.file = &fuseFile{relay: newRequester(conn)}
	d.file.size.Store(server.Size)
	mode := unix.O_RDWR
	if server.Flags&exportReadOnly != 0 {
		mode = unix.O_RDONLY // The kernel then makes the device read-only.
	}
	backing, err := d.file.open(name, mode)
	if err != nil {
		return "", err
	}
	defer unix.Close(backing)
	device, err := ConfigureLoop(&unix.LoopConfig{Fd: uint32(backing), Size: max(blockSize, server.MinBlock), Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_DIRECT_IO}})
	if err != nil {
		return "", err
	}
	return device.Name(), device.Close()
}

// ConfigureLoop configures a free loop device, and returns it open.
func ConfigureLoop(config *unix.LoopConfig) (*os.File, error) {
	for attempt := 0; ; attempt++ {
		var index int
		if err := controlLoop(loopControl, func(fd int) (err error) {
			index, err = unix.IoctlRetInt(fd, unix.LOOP_CTL_GET_FREE)
			return err
		}); err != nil {
			return nil, err
		}
		device, err := configureLoop(index, config)
		// Another process has taken or removed the device first, or is still releasing it.
		if !errors.Is(err, unix.EBUSY) && !errors.Is(err, unix.ENXIO) && !errors.Is(err, unix.ENOENT) || attempt == 1000 {
			return device, err
		}
	}
}

func configureLoop(index int, config *unix.LoopConfig) (*os.File, error) {
	device, err := os.OpenFile(loopPrefix+strconv.Itoa(index), os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	if err := unix.IoctlLoopConfigure(int(device.Fd()), config); err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", device.Name(), err), device.Close())
	}
	return device, nil
}

// AddLoop is like ConfigureLoop for the device with that number, which it creates if necessary.
func AddLoop(index int, config *unix.LoopConfig) (*os.File, error) {
	err := controlLoop(loopControl, func(fd int) error { return unix.IoctlSetInt(fd, unix.LOOP_CTL_ADD, index) })
	if err != nil && !errors.Is(err, unix.EEXIST) {
		return nil, err
	}
	return configureLoop(index, config)
}

// RemoveLoop undoes AddLoop. It fails if the device is in use.
func RemoveLoop(index int) error {
	return controlLoop(loopControl, func(fd int) error { return unix.IoctlSetInt(fd, unix.LOOP_CTL_REMOVE, index) })
}

// Resize implements frontend.
func (d *loopDriver) Resize(device, _ string, size int64) error {
	d.file.size.Store(size)
	fd, err := unix.Open(device, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("%s: %w", device, err)
	}
	// The last close of a device writes its cache, and the relay serves nothing until Resize returns.
	defer func() { go unix.Close(fd) }()
	// Reading the status makes the kernel query the file's size.
	if _, err = unix.IoctlLoopGetStatus64(fd); err == nil {
		err = unix.IoctlSetInt(fd, unix.LOOP_SET_CAPACITY, 0)
	}
	if err != nil {
		return fmt.Errorf("%s: resize: %w", device, err)
	}
	return nil
}

// Disconnect implements frontend. The kernel removes a device that is in use when its last user
// closes it.
func (*loopDriver) Disconnect(device string) error {
	err := controlLoop(device, func(fd int) error { return unix.IoctlSetInt(fd, unix.LOOP_CLR_FD, 0) })
	if errors.Is(err, unix.ENXIO) { // The device is already removed.
		return nil
	}
	return err
}

// Close implements frontend.
func (*loopDriver) Close() error { return nil }

func controlLoop(path string, ioctl func(fd int) error) error {
	fd, err := unix.Open(path, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err == nil {
		err = errors.Join(ioctl(fd), unix.Close(fd))
	}
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

// findLoop returns the path of the volume's loop device, or "" if there is none.
func findLoop(volume string) (device string, err error) {
	name, err := os.Readlink(loopLink(volume))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", fmt.Errorf("devices of this machine: %w", err)
	}
	devices, err := findByAttribute("loop*", "loop/backing_file", func(path string) bool { return strings.Contains(path, name) })
	if len(devices) == 0 {
		return "", err
	}
	return devices[0], nil
}

// Forget deletes the files in Dir by which Find locates the volume's device.
func Forget(volume string) error {
	if err := os.Remove(loopLink(volume)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// CanResume reports whether a new relay can take a device over. A loop device fails permanently
// when its relay exits.
func CanResume(device string) bool { return !strings.HasPrefix(device, loopPrefix) }
