package disk

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/mdlayher/genetlink"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Constants from linux/nbd-netlink.h.
const (
	driverName    = "nbd"
	driverVersion = 1

	cmdConnect     = 1
	cmdDisconnect  = 2
	cmdReconfigure = 3

	attrIndex       = 1
	attrSize        = 2
	attrBlockSize   = 3
	attrServerFlags = 5
	attrSockets     = 7
	attrDeadTimeout = 8
	attrBackend     = 10
	itemSocket      = 1
	socketFD        = 1
)

const (
	blockSize = 512
	// deadTimeout is how long the kernel queues requests while it waits for a new relay.
	deadTimeout = 10 * time.Minute
)

// Driver is a netlink connection to the kernel's NBD driver. The kernel stores each device's volume
// ID as its backend identifier.
type Driver struct {
	conn   *genetlink.Conn
	family uint16
}

// OpenDriver connects to the kernel's NBD driver, and loads the module if necessary. It returns
// cairn.ErrNotSupported if the kernel has no such driver.
func OpenDriver(ctx context.Context) (*Driver, error) {
	driver, err := findDriver()
	if errors.Is(err, fs.ErrNotExist) { // Debian 12's kernel does not load the module on demand.
		_, loadErr := tool.NewMachine().Run(ctx, tool.Cmd{Name: "modprobe", Args: []string{driverName}})
		if driver, err = findDriver(); errors.Is(err, fs.ErrNotExist) {
			err = fmt.Errorf("this machine's kernel has no NBD driver (%v); if it has the module, run as root: modprobe nbd: %w", loadErr, cairn.ErrNotSupported)
		}
	}
	return driver, err
}

// findDriver also looks in the network namespace of process 1, because kernels before 6.4 offer the
// driver only in the initial namespace.
func findDriver() (*Driver, error) {
	driver, err := dialDriver(nil)
	if !errors.Is(err, fs.ErrNotExist) {
		return driver, err
	}
	if namespace, openErr := os.Open("/proc/1/ns/net"); openErr == nil {
		defer namespace.Close()
		if driver, dialErr := dialDriver(&netlink.Config{NetNS: int(namespace.Fd())}); dialErr == nil {
			return driver, nil
		}
	}
	return nil, err
}

func dialDriver(config *netlink.Config) (*Driver, error) {
	conn, err := genetlink.Dial(config)
	if err != nil {
		return nil, fmt.Errorf("kernel: %w", err)
	}
	family, err := conn.GetFamily(driverName)
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return &Driver{conn, family.ID}, nil
}

// Close closes the netlink connection. Devices stay connected.
func (d *Driver) Close() error { return d.conn.Close() }

// Connect creates an NBD device for the volume and returns its path. The kernel sends the device's
// requests to socket.
func (d *Driver) Connect(volume string, size int64, flags uint16, socket *os.File) (device string, err error) {
	return d.ConnectDevice(DeviceConfig{Label: volume, Size: size, SectorSize: blockSize, Flags: flags, Wait: deadTimeout}, socket)
}

// DeviceConfig describes a new NBD device.
type DeviceConfig struct {
	Label      string // identifies the device in Find and Resize
	Size       int64
	SectorSize uint32
	Flags      uint16 // NBD transmission flags
	// Wait is how long the kernel queues requests after the socket has closed, before it fails them.
	Wait time.Duration
}

// ConnectDevice is like Connect, with all settings.
func (d *Driver) ConnectDevice(config DeviceConfig, socket *os.File) (device string, err error) {
	volume := config.Label
	replies, err := d.executeCommand(cmdConnect, netlink.Request, func(a *netlink.AttributeEncoder) {
		a.Uint64(attrSize, uint64(config.Size))
		a.Uint64(attrBlockSize, uint64(config.SectorSize))
		a.Uint64(attrServerFlags, uint64(config.Flags))
		a.Uint64(attrDeadTimeout, uint64(config.Wait/time.Second))
		a.String(attrBackend, volume)
		encodeSocketAttr(a, socket)
	})
	if err != nil {
		return "", fmt.Errorf("device for volume %s: %w", volume, err)
	}
	for _, message := range replies {
		attributes, err := netlink.NewAttributeDecoder(message.Data)
		if err != nil {
			return "", fmt.Errorf("device for volume %s: %w", volume, err)
		}
		for attributes.Next() {
			if attributes.Type() == attrIndex {
				return "/dev/nbd" + strconv.FormatUint(uint64(attributes.Uint32()), 10), nil
			}
		}
	}
	return "", fmt.Errorf("device for volume %s: the kernel did not return a device index: %w", volume, cairn.ErrUnknownOutcome)
}

// Resume gives an NBD device a new socket after its previous relay has exited. If that relay is
// still running, the kernel closes the new socket instead.
func (d *Driver) Resume(device, volume string, size int64, socket *os.File) error {
	return d.reconfigureDevice(device, volume, size, func(a *netlink.AttributeEncoder) { encodeSocketAttr(a, socket) })
}

// Resize tells the kernel the volume's current size.
func (d *Driver) Resize(device, volume string, size int64) error {
	return d.reconfigureDevice(device, volume, size, func(*netlink.AttributeEncoder) {})
}

func (d *Driver) reconfigureDevice(device, volume string, size int64, addAttrs func(*netlink.AttributeEncoder)) error {
	index, err := parseDeviceIndex(device)
	if err != nil {
		return err
	}
	_, err = d.executeCommand(cmdReconfigure, requestWithAck, func(a *netlink.AttributeEncoder) {
		a.Uint32(attrIndex, index)
		a.Uint64(attrSize, uint64(size))
		a.String(attrBackend, volume)
		addAttrs(a)
	})
	if err != nil {
		return fmt.Errorf("%s: %w", device, err)
	}
	return nil
}

// Disconnect removes the device. Pending requests fail.
func (d *Driver) Disconnect(device string) error {
	index, err := parseDeviceIndex(device)
	if err != nil {
		return err
	}
	if _, err := d.executeCommand(cmdDisconnect, requestWithAck, func(a *netlink.AttributeEncoder) { a.Uint32(attrIndex, index) }); err != nil {
		return fmt.Errorf("%s: disconnect: %w", device, err)
	}
	return nil
}

func encodeSocketAttr(a *netlink.AttributeEncoder, socket *os.File) {
	a.Nested(attrSockets, func(list *netlink.AttributeEncoder) error {
		list.Nested(itemSocket, func(item *netlink.AttributeEncoder) error {
			item.Uint32(socketFD, uint32(socket.Fd()))
			return nil
		})
		return nil
	})
}

// requestWithAck is the flag set for commands whose only reply is an acknowledgement.
const requestWithAck = netlink.Request | netlink.Acknowledge

func (d *Driver) executeCommand(command uint8, flags netlink.HeaderFlags, fill func(*netlink.AttributeEncoder)) ([]genetlink.Message, error) {
	attributes := netlink.NewAttributeEncoder()
	fill(attributes)
	data, err := attributes.Encode()
	if err != nil {
		return nil, err
	}
	replies, err := d.conn.Execute(genetlink.Message{Header: genetlink.Header{Command: command, Version: driverVersion}, Data: data}, d.family, flags)
	if errors.Is(err, unix.EPERM) {
		err = fmt.Errorf("only root can connect disks: %w", cairn.ErrDenied)
	}
	return replies, err
}

func parseDeviceIndex(device string) (uint32, error) {
	index, err := strconv.ParseUint(strings.TrimPrefix(device, "/dev/nbd"), 10, 32)
	if err != nil {
		return 0, fmt.Errorf("%s: is not an NBD device: %w", device, cairn.ErrInvalid)
	}
	return uint32(index), nil
}

// Find returns the path of the volume's NBD or loop device, or "" if there is none.
func Find(volume string) (device string, err error) {
	devices, err := FindAll(func(label string) bool { return label == volume })
	switch {
	case err != nil:
		return "", err
	case len(devices) == 0:
		return findLoop(volume)
	}
	return devices[0], nil
}

// FindAll returns the paths of the NBD devices with a matching label.
func FindAll(matches func(label string) bool) (devices []string, err error) {
	return findByAttribute("nbd*", "backend", matches)
}

// findByAttribute returns the block devices whose name matches a pattern, and whose sysfs attribute
// has a matching value.
func findByAttribute(pattern, attribute string, matches func(value string) bool) (devices []string, err error) {
	dirs, err := filepath.Glob("/sys/block/" + pattern)
	if err != nil {
		return nil, err
	}
	for _, dir := range dirs {
		value, err := os.ReadFile(filepath.Join(dir, attribute))
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENODEV) {
			continue // The device is not connected.
		}
		if err != nil {
			return nil, fmt.Errorf("devices of this machine: %w", err)
		}
		if matches(strings.TrimSpace(string(value))) {
			devices = append(devices, "/dev/"+filepath.Base(dir))
		}
	}
	return devices, nil
}

// Settle checks that the device is not in use and flushes all its writes. It returns cairn.ErrInUse
// if the device is mounted or part of another device.
func Settle(device string) error { return withExclusiveOpen(device, unix.Fsync) }

// IsNBDDevice reports whether the path names a device of the kernel's NBD driver.
func IsNBDDevice(device string) bool { return strings.HasPrefix(filepath.Base(device), "nbd") }

// CheckUnused returns nil if the device is not in use. It works even if the server does not
// respond.
func CheckUnused(device string) error {
	return withExclusiveOpen(device, func(int) error { return nil })
}

// withExclusiveOpen opens the device exclusively and passes its descriptor to the do function.
func withExclusiveOpen(device string, do func(fd int) error) error {
	fd, err := unix.Open(device, unix.O_RDONLY|unix.O_EXCL|unix.O_CLOEXEC, 0)
	switch {
	case errors.Is(err, unix.EBUSY):
		return fmt.Errorf("%s: is mounted or otherwise in use: %w", device, cairn.ErrInUse)
	case errors.Is(err, unix.ENXIO): // The kernel has dropped the device and already failed its writes.
		return nil
	case err != nil:
		return fmt.Errorf("%s: %w", device, err)
	}
	if err := errors.Join(do(fd), unix.Close(fd)); err != nil {
		return fmt.Errorf("%s: flush: %w", device, err)
	}
	return nil
}
