package volumefs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/calls"
)

const (
	// syncInterval leaves half of the promised second for the sync itself.
	syncInterval = 500 * time.Millisecond
	// lastSyncTimeout lets a slow disk write dirtyBytes.
	lastSyncTimeout = 30 * time.Second
	// failureMemory outlasts successful syncs, because the kernel reports each lost write only once.
	failureMemory = time.Minute
)

// syncPeriodically makes the changes of the mode periodic durable, until f is closed.
func (m *Mounter) syncPeriodically(f *fileSystem, id cairn.ReplicaID) {
	if f.mode != periodic {
		return
	}
	repeatSync(f.closed, func() error {
		if err := f.syncDurably(); !f.isBroken.Load() { // A broken one is mounted again.
			return err
		}
		return nil
	}, func(err error) {
		if err != nil {
			f.logger.Warn("cannot sync a share", "error", err)
		}
		if m.config.Synced != nil {
			m.config.Synced(id, err)
		}
	})
}

// repeatSync calls report when sync begins to fail, and with nil when that has ended.
func repeatSync(closed <-chan struct{}, sync func() error, report func(error)) {
	tick := time.NewTicker(syncInterval)
	defer tick.Stop()
	for failedAt := (time.Time{}); ; {
		select {
		case <-closed:
			if !failedAt.IsZero() {
				report(nil)
			}
			return
		case <-tick.C:
		}
		switch err := sync(); {
		case err != nil:
			if failedAt.IsZero() {
				report(fmt.Errorf("changes that clients have not flushed may be lost: %w", err))
			}
			failedAt = time.Now()
		case !failedAt.IsZero() && time.Since(failedAt) > failureMemory:
			failedAt = time.Time{}
			report(nil)
		}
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
