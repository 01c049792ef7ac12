package disk

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/nbd/client"
)

// Dir is where this machine's disks have their logs.
const Dir = "/run/cairn"

// keep is how many bytes of changes that were not flushed a volume may hold in memory.
const keep = 64 << 20

// Host is a volume that is becoming a disk of this machine.
type Host struct {
	Volume string
	// Open is that of Config.
	Open func(context.Context) (*client.Client, error)
	// Ready is told the device as soon as it can be used.
	Ready func(device string) error
	// Attached is told of the relay, which can be asked to look whether the volume has grown.
	Attached func(*Relay)
}

// Serve makes the volume a disk, or goes on with the one that it is already, and answers its requests until somebody takes the device away,
// which is nil. An error of Open takes it away here: whoever uses it gets errors.
func Serve(ctx context.Context, h Host) error {
	driver, err := OpenDriver(ctx)
	if err != nil {
		return err
	}
	defer driver.Close()
	server, err := h.Open(ctx)
	if err != nil {
		return err
	}
	ours, theirs, err := socketPair()
	if err != nil {
		return errors.Join(err, server.Close())
	}
	device, err := driver.attach(h.Volume, server, theirs)
	err = errors.Join(err, theirs.Close()) // the kernel has it
	if err == nil {
		err = h.Ready(device)
	}
	if err != nil {
		return errors.Join(err, server.Close(), ours.Close())
	}
	relay := NewRelay(Config{
		Kernel: ours, Server: server, Open: h.Open, Keep: keep,
		Grown: func(size int64) error { return driver.Resize(device, h.Volume, size) },
	})
	h.Attached(relay)
	if err := relay.Run(ctx); err != nil {
		return errors.Join(err, driver.Disconnect(device))
	}
	return nil
}

// attach is done by one process at a time, or a volume could become two disks.
func (d *Driver) attach(volume string, server *client.Client, socket *os.File) (string, error) {
	lock, err := os.OpenFile(filepath.Join(Dir, "lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return "", fmt.Errorf("disks of this machine: %w", err)
	}
	defer lock.Close()
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return "", fmt.Errorf("another volume is being attached here; try again: %w: %w", cairn.ErrBusy, err)
	}
	device, err := Find(volume)
	switch {
	case err != nil:
		return "", err
	case device != "":
		return device, d.Resume(device, volume, server.Size, socket)
	}
	return d.connect(volume, server.Size, max(blockSize, server.MinBlock), server.Flags, socket)
}

// socketPair is a connection between this process and the kernel.
func socketPair() (ours net.Conn, theirs *os.File, err error) {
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
