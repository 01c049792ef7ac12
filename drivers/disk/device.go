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

	"github.com/mdlayher/genetlink"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Numbers of linux/nbd-netlink.h.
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
	// deadTimeout is for how many seconds the kernel holds requests for another relay when one is gone.
	deadTimeout = 600
)

// Driver is the kernel's NBD driver. It remembers of each device which volume it is.
type Driver struct {
	conn   *genetlink.Conn
	family uint16
}

// OpenDriver loads the driver if it is a module. cairn.ErrNotSupported if the kernel has none.
func OpenDriver(ctx context.Context) (*Driver, error) {
	conn, err := genetlink.Dial(nil)
	if err != nil {
		return nil, fmt.Errorf("kernel: %w", err)
	}
	family, err := conn.GetFamily(driverName)
	if errors.Is(err, fs.ErrNotExist) { // that of Debian 12 does not load it for that
		_, loading := tool.NewMachine().Run(ctx, tool.Cmd{Name: "modprobe", Args: []string{driverName}})
		if family, err = conn.GetFamily(driverName); errors.Is(err, fs.ErrNotExist) {
			err = fmt.Errorf("this machine's kernel has no NBD driver (%v): %w", loading, cairn.ErrNotSupported)
		}
	}
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return &Driver{conn, family.ID}, nil
}

// Close ends the conversation with the driver; devices stay.
func (d *Driver) Close() error { return d.conn.Close() }

// Connect makes a device of the volume, whose requests come over the socket.
func (d *Driver) Connect(volume string, size int64, flags uint16, socket *os.File) (device string, err error) {
	return d.connect(volume, size, blockSize, flags, socket)
}

func (d *Driver) connect(volume string, size int64, sectorSize uint32, flags uint16, socket *os.File) (device string, err error) {
	answer, err := d.ask(cmdConnect, netlink.Request, func(a *netlink.AttributeEncoder) {
		a.Uint64(attrSize, uint64(size))
		a.Uint64(attrBlockSize, uint64(sectorSize))
		a.Uint64(attrServerFlags, uint64(flags))
		a.Uint64(attrDeadTimeout, deadTimeout)
		a.String(attrBackend, volume)
		sockets(a, socket)
	})
	if err != nil {
		return "", fmt.Errorf("device for volume %s: %w", volume, err)
	}
	for _, message := range answer {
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
	return "", fmt.Errorf("device for volume %s: the kernel does not say which: %w", volume, cairn.ErrUnknownOutcome)
}

// Resume gives a device a new socket if nobody is at the end of its old one; else the new one is closed.
func (d *Driver) Resume(device, volume string, size int64, socket *os.File) error {
	return d.change(device, volume, size, func(a *netlink.AttributeEncoder) { sockets(a, socket) })
}

// Resize says how large the volume is now.
func (d *Driver) Resize(device, volume string, size int64) error {
	return d.change(device, volume, size, func(*netlink.AttributeEncoder) {})
}

func (d *Driver) change(device, volume string, size int64, more func(*netlink.AttributeEncoder)) error {
	index, err := indexOf(device)
	if err != nil {
		return err
	}
	_, err = d.ask(cmdReconfigure, silent, func(a *netlink.AttributeEncoder) {
		a.Uint32(attrIndex, index)
		a.Uint64(attrSize, uint64(size))
		a.String(attrBackend, volume)
		more(a)
	})
	if err != nil {
		return fmt.Errorf("%s: %w", device, err)
	}
	return nil
}

// Disconnect takes the device away. Requests that wait get an error.
func (d *Driver) Disconnect(device string) error {
	index, err := indexOf(device)
	if err != nil {
		return err
	}
	if _, err := d.ask(cmdDisconnect, silent, func(a *netlink.AttributeEncoder) { a.Uint32(attrIndex, index) }); err != nil {
		return fmt.Errorf("%s: disconnect: %w", device, err)
	}
	return nil
}

func sockets(a *netlink.AttributeEncoder, socket *os.File) {
	a.Nested(attrSockets, func(list *netlink.AttributeEncoder) error {
		list.Nested(itemSocket, func(item *netlink.AttributeEncoder) error {
			item.Uint32(socketFD, uint32(socket.Fd()))
			return nil
		})
		return nil
	})
}

// silent is for commands that have no answer but that they are done.
const silent = netlink.Request | netlink.Acknowledge

func (d *Driver) ask(command uint8, flags netlink.HeaderFlags, fill func(*netlink.AttributeEncoder)) ([]genetlink.Message, error) {
	attributes := netlink.NewAttributeEncoder()
	fill(attributes)
	data, err := attributes.Encode()
	if err != nil {
		return nil, err
	}
	answer, err := d.conn.Execute(genetlink.Message{Header: genetlink.Header{Command: command, Version: driverVersion}, Data: data}, d.family, flags)
	if errors.Is(err, unix.EPERM) {
		err = fmt.Errorf("only root can connect disks: %w", cairn.ErrDenied)
	}
	return answer, err
}

func indexOf(device string) (uint32, error) {
	index, err := strconv.ParseUint(strings.TrimPrefix(device, "/dev/nbd"), 10, 32)
	if err != nil {
		return 0, fmt.Errorf("%s: is not an NBD device: %w", device, cairn.ErrInvalid)
	}
	return uint32(index), nil
}

// Find returns the device that is the volume, or "".
func Find(volume string) (device string, err error) {
	backends, err := filepath.Glob("/sys/block/nbd*/backend")
	if err != nil {
		return "", err
	}
	for _, backend := range backends {
		name, err := os.ReadFile(backend)
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENODEV) {
			continue // disconnected meanwhile
		}
		if err != nil {
			return "", fmt.Errorf("devices of this machine: %w", err)
		}
		if strings.TrimSpace(string(name)) == volume {
			return "/dev/" + filepath.Base(filepath.Dir(backend)), nil
		}
	}
	return "", nil
}

// Settle makes sure that nobody uses the device, and that everything which was written to it has arrived. cairn.ErrInUse while it is mounted, or
// part of another device.
func Settle(device string) error { return claim(device, unix.Fsync) }

// unused returns nil if nobody uses the device, also if its server does not answer.
func unused(device string) error { return claim(device, func(int) error { return nil }) }

// claim does something with a device that nobody uses.
func claim(device string, do func(fd int) error) error {
	fd, err := unix.Open(device, unix.O_RDONLY|unix.O_EXCL|unix.O_CLOEXEC, 0)
	switch {
	case errors.Is(err, unix.EBUSY):
		return fmt.Errorf("%s: is mounted or otherwise in use: %w", device, cairn.ErrInUse)
	case errors.Is(err, unix.ENXIO): // the kernel has given it up, and told whoever had written to it
		return nil
	case err != nil:
		return fmt.Errorf("%s: %w", device, err)
	}
	if err := errors.Join(do(fd), unix.Close(fd)); err != nil {
		return fmt.Errorf("%s: flush: %w", device, err)
	}
	return nil
}
