package disk

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/nbd/client"
)

// Dir is the directory for the logs and the lock file of this machine's attached disks.
const Dir = "/run/cairn"

// lockTimeout is how long a relay waits while others create their devices.
const lockTimeout = 10 * time.Second

// journalLimit is how many bytes of unflushed writes a volume may hold in memory.
const journalLimit = 64 << 20

// Host holds the volume ID and callbacks that Serve needs to attach a volume to this machine.
type Host struct {
	Volume string
	// Open connects to the volume's server; see Config.Open.
	Open func(context.Context) (*client.Client, error)
	// WaitForMove is called while the server is silent; see Config.WaitForMove.
	WaitForMove func(context.Context) bool
	// TakeOver is called before an incoming host's first change; see Config.TakeOver.
	TakeOver func(context.Context)
	// Ready is called with the device's path as soon as the device is usable.
	Ready func(device string) error
	// Attached receives the new relay, so that the caller can call Relay.Reconnect after the volume
	// has grown.
	Attached func(*Relay)
}

// frontend creates block devices that send their requests to a relay's socket.
type frontend interface {
	attachVolume(volume string, server *client.Client, socket *os.File) (device string, err error)
	Resize(device, volume string, size int64) error
	Disconnect(device string) error
	Close() error
}

func openFrontend(ctx context.Context) (frontend, error) {
	driver, err := OpenDriver(ctx)
	if errors.Is(err, cairn.ErrNotSupported) {
		return &loopDriver{}, nil
	}
	return driver, err
}

// Serve attaches the volume as an NBD device, or resumes its existing device, and relays the
// device's requests. If the kernel has no NBD driver, the device is a loop device on a FUSE file.
// Serve returns nil when the device is disconnected. If Open fails, Serve disconnects the device,
// and its users get I/O errors.
func Serve(ctx context.Context, h Host) error {
	driver, err := openFrontend(ctx)
	if err != nil {
		return err
	}
	defer driver.Close()
	server, err := h.Open(ctx)
	if err != nil {
		return err
	}
	ours, theirs, err := SocketPair()
	if err != nil {
		return errors.Join(err, server.Close())
	}
	device, err := driver.attachVolume(h.Volume, server, theirs)
	// Close this process's copy of the kernel's socket; the kernel holds its own reference.
	err = errors.Join(err, theirs.Close())
	if err == nil {
		err = h.Ready(device)
	}
	if err != nil {
		return errors.Join(err, server.Close(), ours.Close())
	}
	relay := NewRelay(Config{
		Kernel: ours, Server: server, Open: h.Open, WaitForMove: h.WaitForMove, TakeOver: h.TakeOver, Keep: journalLimit,
		Grown: func(size int64) error { return driver.Resize(device, h.Volume, size) },
	})
	// The journal lacks what an earlier host or relay has left unflushed.
	relay.submitRequest(&exchange{Request: client.Request{Command: client.Flush, Cookie: ownCookie}})
	h.Attached(relay)
	if err := relay.Run(ctx); err != nil {
		return errors.Join(err, driver.Disconnect(device))
	}
	return nil
}

// attachVolume creates or resumes the volume's device. A file lock keeps two processes from
// creating two devices for one volume.
func (d *Driver) attachVolume(volume string, server *client.Client, socket *os.File) (string, error) {
	lock, err := os.OpenFile(filepath.Join(Dir, "lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return "", fmt.Errorf("disks of this machine: %w", err)
	}
	defer lock.Close()
	for deadline := time.Now().Add(lockTimeout); ; time.Sleep(10 * time.Millisecond) {
		err := unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if err == nil {
			break
		}
		if time.Now().After(deadline) {
			return "", fmt.Errorf("another volume is being attached here; try again: %w: %w", cairn.ErrBusy, err)
		}
	}
	device, err := Find(volume)
	switch {
	case err != nil:
		return "", err
	case device != "":
		return device, d.Resume(device, volume, server.Size, socket)
	}
	return d.ConnectDevice(DeviceConfig{Label: volume, Size: server.Size, SectorSize: max(blockSize, server.MinBlock), Flags: server.Flags, Wait: deadTimeout}, socket)
}

// Remove disconnects a device that Find has returned. Pending requests fail.
func Remove(ctx context.Context, device string) error {
	if !CanResume(device) {
		return (&loopDriver{}).Disconnect(device)
	}
	driver, err := OpenDriver(ctx)
	if err != nil {
		return err
	}
	return errors.Join(driver.Disconnect(device), driver.Close())
}

// SocketPair creates the connection between this process and the kernel.
func SocketPair() (ours net.Conn, theirs *os.File, err error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("socket for the kernel: %w", err)
	}
	file := os.NewFile(uintptr(pair[0]), "relay")
	defer file.Close()
	theirs = os.NewFile(uintptr(pair[1]), "kernel")
	if ours, err = net.FileConn(file); err != nil {
		return nil, nil, errors.Join(fmt.Errorf("socket for the kernel: %w", err), theirs.Close())
	}
	return ours, theirs, nil
}
