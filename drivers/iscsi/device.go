package iscsi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	blockvolume "github.com/cairn-storage/cairn/internal/block/volume"
)

// Device is a local block device that passes its requests through this process, for a volume that is
// synchronous or has a rate limit. They wait while a primary cannot serve them.
type Device interface {
	Path() string
	// CanZero reports whether the kernel can zero a range of the device without sending zeros.
	CanZero() bool
	// Grow enlarges the device, unless it has that size already.
	Grow(size int64) error
	// IsBusy reports whether a request is in progress.
	IsBusy() bool
	// Interrupt fails the waiting requests, and all new ones until resume is called.
	Interrupt() (resume func())
	Close() error
}

// LimitedDevice is a Device that can enforce ExportSpec.Rate.
type LimitedDevice interface {
	Device
	// SetRate changes the limit, also for the requests that wait. It does not block.
	SetRate(cairn.Rate)
	// Lift suspends the limit until end is called.
	Lift() (end func())
}

// Disconnector is the interface that a Server needs to serve a Device. Such a server must not
// cache the data of a target with TargetConfig.IsMirrored.
type Disconnector interface {
	Pauser
	// Disconnect rejects logins until the next Open, and ensures that no further response reaches
	// the targets' hosts. It does not wait for their requests. It may be called while Pause or Shut
	// waits for them.
	Disconnect(ctx context.Context, targets []TargetConfig) error
}

const (
	// drainTimeout is how long a Device's requests may delay the end of its sessions.
	drainTimeout = time.Second
	// closeTimeout limits the removal of the targets with a Device in Exporter.Close.
	closeTimeout = 10 * time.Second
)

// ServesPrimary implements drivers.PrimaryServer.
func (e *Exporter) ServesPrimary() bool {
	_, canDisconnect := e.config.Server.(Disconnector)
	return canDisconnect && e.config.ConnectDevice != nil
}

func needsDevice(spec drivers.ExportSpec) bool {
	return spec.Primary != nil || spec.Rate != cairn.Rate{}
}

// source identifies what an export's targets write to. A Device serves one source.
type source struct {
	primary               drivers.Primary
	root                  string
	epoch                 uint64
	hasDevice, isReadOnly bool
}

// switchSource removes the targets if spec needs another Device than they use, or is the first with
// or without one.
func (x *export) switchSource(ctx context.Context, server Server, spec drivers.ExportSpec) error {
	old, next := x.source, source{spec.Primary, spec.Root, spec.Epoch, needsDevice(spec), isReadOnly(spec)}
	if old != next && (old.hasDevice || next.hasDevice) {
		if err := x.removeTargets(ctx, server, matchAll); err != nil {
			return err
		}
	}
	// Only one of the two ways to the disk may use the page cache, and a host's next flush must
	// cover what it wrote through the other.
	if old.root == next.root && (old.hasDevice != next.hasDevice || (old.primary == nil) != (next.primary == nil)) {
		if err := blockvolume.Sync(next.root); err != nil {
			return err
		}
	}
	x.source = next
	return nil
}

// routeThroughDevice creates or grows the export's Device, and makes the targets use it.
func (e *Exporter) routeThroughDevice(ctx context.Context, x *export, spec drivers.ExportSpec, targets []TargetConfig) error {
	if len(targets) == 0 {
		return nil
	}
	spec.Size = targets[0].Size
	if x.device == nil {
		if err := CheckCanResetConnections(); err != nil {
			return err
		}
		// A target that the server has retained from an earlier process may have the disk open.
		if err := e.config.Server.Shut(ctx, targetName(spec, false)); err != nil {
			return err
		}
		device, err := e.config.ConnectDevice(ctx, spec)
		if err != nil {
			return err
		}
		x.device = device
	}
	if limiter, ok := x.device.(LimitedDevice); ok {
		limiter.SetRate(spec.Rate)
	} else if spec.Rate != (cairn.Rate{}) {
		return fmt.Errorf("its device cannot limit operations or bytes per second: %w", cairn.ErrNotSupported)
	}
	for i := range targets {
		cfg := &targets[i]
		cfg.Root, cfg.IsMirrored, cfg.CanZero = x.device.Path(), true, x.device.CanZero()
		cfg.DeviceSectorSize = cmp.Or(cfg.DeviceSectorSize, cairn.DefaultSectorSize)
	}
	return x.device.Grow(spec.Size)
}

// liftLimit is for a call of the server that may wait for the hosts' requests.
func (x *export) liftLimit() (end func()) {
	if limiter, ok := x.device.(LimitedDevice); ok {
		return limiter.Lift()
	}
	return func() {}
}

func (x *export) closeUnusedDevice() error {
	if x.device == nil || len(x.targets) > 0 {
		return nil
	}
	device := x.device
	x.device = nil
	return device.Close()
}

// stopTarget calls a server's Shut or Pause method, which waits for the target's requests. Those of
// a synchronous volume may wait forever, so they are failed once no host can receive the errors.
// The hosts repeat them in their next sessions.
func (x *export) stopTarget(ctx context.Context, server Server, stop func(context.Context, string) error, name string) error {
	disconnector, canDisconnect := server.(Disconnector)
	defer x.liftLimit()()
	if x.source.primary == nil || x.device == nil || !canDisconnect {
		return stop(ctx, name)
	}
	stopped := make(chan error, 1)
	go func() { stopped <- stop(ctx, name) }()
	var disconnectErr error
	for {
		select {
		case err := <-stopped:
			if err != nil {
				err = errors.Join(err, disconnectErr)
			}
			return err
		case <-time.After(drainTimeout):
		}
		if !x.device.IsBusy() && !x.recorder.isBusy() {
			continue
		}
		// The volume's other target shares the device. Continue after ctx is done, because the
		// kernel would never return from stop.
		x.isDisconnected.Store(true)
		if disconnectErr = disconnector.Disconnect(context.WithoutCancel(ctx), x.targets); disconnectErr == nil {
			defer x.device.Interrupt()()
			defer x.recorder.interrupt()()
			return <-stopped
		}
	}
}

// unexportDevices removes the exports that cannot work without this process.
func (e *Exporter) unexportDevices() error {
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	specs, err := e.Exports(ctx)
	var group errgroup.Group
	for _, spec := range specs {
		if needsDevice(spec) {
			group.Go(func() error { return e.Unexport(ctx, spec.ID) })
		}
	}
	return errors.Join(err, group.Wait())
}

func (e *Exporter) checkCanHaveDevice(spec drivers.ExportSpec) error {
	if needsDevice(spec) && !e.ServesPrimary() {
		return fmt.Errorf("this target cannot serve volumes that are synchronous or have a rate limit: %w", cairn.ErrNotSupported)
	}
	return nil
}
