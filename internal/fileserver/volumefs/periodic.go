package volumefs

import (
	"context"
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/calls"
)

const (
	// syncInterval leaves half of the promised second for the sync itself.
	syncInterval = 500 * time.Millisecond
	// lastSyncTimeout lets a slow disk write dirtyBytes.
	lastSyncTimeout = 30 * time.Second
)

// syncPeriodically makes the changes of the mode periodic durable, until f is closed.
func (f *fileSystem) syncPeriodically() {
	tick := time.NewTicker(syncInterval)
	defer tick.Stop()
	for isFailing := false; f.mode == periodic; {
		select {
		case <-f.closed:
			return
		case <-tick.C:
		}
		err := f.syncDurably()
		if err != nil && !isFailing && !f.isBroken.Load() {
			f.logger.Warn("cannot sync a share; changes that clients have not flushed may be lost", "error", err)
		}
		isFailing = err != nil
	}
}

// syncDurably also flushes the device. XFS does that only if its log has changes, and an overwrite
// may have none left.
func (f *fileSystem) syncDurably() error {
	f.limit.updating.Lock()
	defer f.limit.updating.Unlock()
	select {
	case <-f.closed: // The device's name may belong to another share by now.
		return nil
	default:
	}
	if err := f.withMountPoint(func(dir *os.File) error { return unix.Syncfs(int(dir.Fd())) }); err != nil {
		return err
	}
	device, err := os.Open(f.loop.Path())
	if err != nil {
		return err
	}
	return errors.Join(device.Sync(), device.Close())
}

// syncBeforeUnmount waits longer than an unmount, because no client repeats what the mode periodic
// loses. It does not wait for a volume that stays blocked.
func (m *Mounter) syncBeforeUnmount(ctx context.Context, e *export) {
	f := e.fs
	if f == nil || f.mode != periodic || f.hasFailed() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, lastSyncTimeout)
	defer cancel()
	ctx, stop := m.untilBlocked(ctx, e.spec)
	defer stop()
	if err := calls.RunWithContext(ctx, f.syncDurably); err != nil {
		f.logger.Warn("cannot sync a share before it is unmounted; changes that clients have not flushed may be lost", "error", err)
	}
}
