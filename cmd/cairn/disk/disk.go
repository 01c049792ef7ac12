// Package disk forwards to package drivers/disk, so that programs that import this path keep
// compiling.
package disk

import (
	"context"

	"github.com/cairn-storage/cairn/drivers/disk"
)

// Dir is [disk.Dir].
const Dir = disk.Dir

// These types are aliases of the types in package drivers/disk.
type (
	Config = disk.Config
	Driver = disk.Driver
	Host   = disk.Host
	Login  = disk.Login
	Relay  = disk.Relay
)

// Find calls [disk.Find].
func Find(volume string) (device string, err error) { return disk.Find(volume) }

// Logout calls [disk.Logout].
func Logout(ctx context.Context, target string) error { return disk.Logout(ctx, target) }

// NewRelay calls [disk.NewRelay].
func NewRelay(config Config) *Relay { return disk.NewRelay(config) }

// OpenDriver calls [disk.OpenDriver].
func OpenDriver(ctx context.Context) (*Driver, error) { return disk.OpenDriver(ctx) }

// Serve calls [disk.Serve].
func Serve(ctx context.Context, h Host) error { return disk.Serve(ctx, h) }

// Session calls [disk.Session].
func Session(target string, lun int) (device string, err error) { return disk.Session(target, lun) }

// Settle calls [disk.Settle].
func Settle(device string) error { return disk.Settle(device) }
