// Package localdisk presents a synchronous or rate-limited volume as a block device of this machine.
// The device's requests reach this process as NBD over a socket pair. A request that cannot be
// served waits. It fails only when its owner says that no client can see the error.
//
// Devices serves iSCSI targets, which outlive this process, so their requests wait even after it has
// died. Loops serves file systems that this process uses too, so their requests fail then.
package localdisk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/disk"
	"github.com/cairn-storage/cairn/drivers/iscsi"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

const (
	// transmissionFlags announces flush, FUA and trim.
	transmissionFlags = 1<<0 | 1<<2 | 1<<3 | 1<<5
	// flagWriteZeroes makes the targets promise that a trim leaves zeros, as only that of a primary does.
	flagWriteZeroes = 1 << 6
	// orphanWait is how long requests wait after this process has died. A longer time would overflow
	// in a 32-bit kernel.
	orphanWait = 20 * 24 * time.Hour
)

// Devices creates the devices of one node.
type Devices struct {
	Node   cairn.NodeID
	Guard  drivers.Guard
	Logger *slog.Logger
}

// labelPrefix distinguishes this node's devices from those of other nodes and of attachments.
func (d Devices) labelPrefix() string { return "cairn-export/" + string(d.Node) + "/" }

// RemoveLeftovers removes the devices of an earlier process, and fails their requests.
func (d Devices) RemoveLeftovers(ctx context.Context) error {
	paths, err := disk.FindAll(func(label string) bool { return strings.HasPrefix(label, d.labelPrefix()) })
	if err != nil || len(paths) == 0 {
		return err
	}
	driver, err := disk.OpenDriver(ctx)
	if err != nil {
		return err
	}
	for _, path := range paths {
		err = errors.Join(err, driver.Disconnect(path))
	}
	return errors.Join(err, driver.Close())
}

// CheckSupported returns why this machine cannot have such devices, or nil.
func CheckSupported(ctx context.Context) error {
	driver, err := disk.OpenDriver(ctx)
	if err != nil {
		return err
	}
	return errors.Join(driver.Close(), iscsi.CheckCanResetConnections())
}

// Connect creates a device for the volume. It returns cairn.ErrNotSupported if the kernel has no
// NBD driver, and cairn.ErrDenied if this process may not use it.
func (d Devices) Connect(ctx context.Context, spec drivers.ExportSpec) (iscsi.LimitedDevice, error) {
	driver, err := disk.OpenDriver(ctx)
	if errors.Is(err, cairn.ErrNotSupported) {
		return nil, fmt.Errorf("a synchronous or limited volume needs the kernel module nbd to be served over iSCSI; load it on this node: %w", cairn.ErrNotSupported)
	} else if err != nil {
		return nil, err
	}
	layers, err := volume.Open(ctx, spec)
	if err != nil {
		return nil, errors.Join(err, driver.Close())
	}
	dev := &device{server: d.newServer(spec, layers), layers: layers, driver: driver, label: d.labelPrefix() + string(spec.ID.Replica), size: spec.Size}
	flags := uint16(transmissionFlags)
	if spec.Primary != nil {
		flags |= flagWriteZeroes
	} else if err := dropStalePages(ctx, layers); err != nil {
		return nil, errors.Join(err, dev.Close())
	}
	if err = dev.connect(uint32(cmp.Or(spec.SectorSize, cairn.DefaultSectorSize)), flags); errors.Is(err, cairn.ErrDenied) {
		err = fmt.Errorf("a synchronous or limited volume needs an NBD device to be served over iSCSI; run this node's server with CAP_SYS_ADMIN: %w", cairn.ErrDenied)
	}
	if err != nil {
		return nil, errors.Join(err, dev.Close())
	}
	return dev, nil
}

// dropStalePages evicts what was cached before a target wrote to the disk directly.
func dropStalePages(ctx context.Context, layers *volume.Volume) error {
	_ = layers.Device.Flush(ctx) // The hosts' flushes report a failure, which DropCache would swallow.
	return layers.DropCache()
}

// newServer leaves the fencing of a volume without a primary to its target, as if it had no limit. So
// its requests wait only for the limit and the disk, and never have to be failed.
func (d Devices) newServer(spec drivers.ExportSpec, layers *volume.Volume) *server {
	mayServe := func() bool { return spec.Primary == nil || d.Guard.Check(spec.ID.Replica, spec.Epoch) == nil }
	return newServer(layers.Device, mayServe, d.Logger.With("volume", spec.Share))
}

// device implements iscsi.LimitedDevice.
type device struct {
	*server
	layers      *volume.Volume
	driver      *disk.Driver
	label, path string
	size        int64
	kernel      net.Conn
	lock        *os.File // the open device
	queue       queueSettings
}

// connect creates the device, and hides its contents from this machine, which might otherwise
// activate a host's volume groups or RAID arrays. The kernel looks for partitions on the first open,
// and udev does not read a locked device: it retries the event for three minutes, and drops it. The
// device reads as zeros until it is open and locked.
func (d *device) connect(sectorSize uint32, flags uint16) error {
	ours, theirs, err := disk.SocketPair()
	if err != nil {
		return err
	}
	defer theirs.Close()
	d.kernel = ours
	go d.serve(ours)
	d.path, err = d.driver.ConnectDevice(disk.DeviceConfig{Label: d.label, Size: d.size, SectorSize: sectorSize, Flags: flags, Wait: orphanWait}, theirs)
	if err != nil {
		return err
	}
	if d.lock, err = os.Open(d.path); err != nil {
		return err
	}
	if err := blockfile.IgnoringEINTR(func() error { return unix.Flock(int(d.lock.Fd()), unix.LOCK_EX) }); err != nil {
		return fmt.Errorf("%s: lock: %w", d.path, err)
	}
	d.isLive.Store(true)
	return nil
}

func (d *device) Path() string { return d.path }

// FlushFailure returns why all flushes fail, or nil.
func (d *device) FlushFailure() error { return d.layers.FlushFailure() }

func (d *device) CanZero() bool {
	limit, err := os.ReadFile(d.queuePath("write_zeroes_max_bytes"))
	return err == nil && strings.TrimSpace(string(limit)) != "0"
}

func (d *device) Grow(size int64) error {
	if size <= d.size {
		return nil
	}
	if err := d.driver.Resize(d.path, d.label, size); err != nil {
		return err
	}
	d.size = size
	return nil
}

func (d *device) Close() (err error) {
	d.Interrupt()
	if d.path != "" {
		d.restoreQueue()
		err = d.driver.Disconnect(d.path)
	}
	if d.lock != nil {
		err = errors.Join(err, d.lock.Close())
	}
	if d.kernel != nil {
		err = errors.Join(err, d.kernel.Close())
	}
	return errors.Join(err, d.layers.Close(), d.driver.Close())
}
