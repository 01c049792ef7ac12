// Package disk forwards to package drivers/disk, so that programs that import this path keep
// compiling.
package disk

import (
	"context"

	"github.com/cairn-storage/cairn/drivers/disk"
)

// Dir is the directory for the logs and the lock file of attached disks. See [disk.Dir].
const Dir = disk.Dir

// These types are aliases of the types in package drivers/disk.
type (
	Config = disk.Config
	Driver = disk.Driver
	Host   = disk.Host
	Login  = disk.Login
	Relay  = disk.Relay
)

// Find returns the path of the volume's NBD device, or "". See [disk.Find].
func Find(volume string) (device string, err error) { return disk.Find(volume) }

// Logout ends the iSCSI session with a target. See [disk.Logout].
func Logout(ctx context.Context, target string) error { return disk.Logout(ctx, target) }

// NewRelay returns a relay between the kernel's NBD device and a server. See [disk.NewRelay].
func NewRelay(config Config) *Relay { return disk.NewRelay(config) }

// OpenDriver connects to the kernel's NBD driver. See [disk.OpenDriver].
func OpenDriver(ctx context.Context) (*Driver, error) { return disk.OpenDriver(ctx) }

// Serve attaches a volume as an NBD device and relays its requests. See [disk.Serve].
func Serve(ctx context.Context, h Host) error { return disk.Serve(ctx, h) }

// Session returns the device path of a LUN of a logged-in iSCSI target, or "". See [disk.Session].
func Session(target string, lun int) (device string, err error) { return disk.Session(target, lun) }

// Settle checks that a block device is not in use and flushes its writes. See [disk.Settle].
func Settle(device string) error { return disk.Settle(device) }
