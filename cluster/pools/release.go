package pools

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// A failed disk stays open while its data can be read, or it may recover. Once its file system has
// shut down, or was unmounted lazily, the open files only keep the operator from replacing it. The
// pool then closes them, and waits for a disk as at the start of the server. The cluster sees the
// same fault throughout, so a failover still fences the node.

// AwaitUnreadableDisk returns true when the pool has failed, and two checks in a row could not read
// its ownership tag. It returns false when ctx is done. LVM, ZFS and other pools without a tag in a
// directory have no such check.
func (p *Pool) AwaitUnreadableDisk(ctx context.Context, timeoutScale int) bool {
	interval := checkTicks * time.Second * time.Duration(max(1, timeoutScale))
	for failures := 0; failures < 2; {
		select {
		case <-time.After(interval):
		case <-ctx.Done():
			return false
		}
		_, hasTag := p.lastUse.(lastUseInDir)
		if failures++; !hasTag || p.failure.Load() == nil || p.outdated.Load() != nil || !p.isUnreadable(ctx) {
			failures = 0
		}
	}
	return true
}

// isUnreadable is false for a disk that hangs. It waits long, because each abandoned read occupies a thread.
func (p *Pool) isUnreadable(ctx context.Context) bool {
	result := make(chan error, 1)
	go func() { result <- pooldir.Check(p.Config.Path, p.ID) }()
	select {
	case err := <-result:
		return err != nil && !isShortage(err)
	case <-time.After(busyTicks * time.Second):
	case <-ctx.Done():
	}
	return false
}

// CloseFailedDisk makes the pool missing, calls closeReplicas, and closes the driver. Only then does
// it look for a disk again, because the old driver's calls could change a new disk at the same path.
func (p *Pool) CloseFailedDisk(ctx context.Context, closeReplicas func(context.Context) error) error {
	old, closed := p.storage.Load(), make(chan struct{})
	closeOld := sync.OnceValue(old.close)
	p.isClosing.Store(true)
	p.storage.Store(openStorageAsync(ctx, true, func(ctx context.Context, used bool) (drivers.Pool, error) {
		select {
		case <-closed:
			return p.openDriver(ctx, used)
		case <-ctx.Done():
			_ = closeOld() // The server stops, and the disk has failed.
			return nil, ctx.Err()
		}
	}))
	p.wasMissing = true
	if err := closeReplicas(ctx); err != nil {
		return err
	}
	go func() {
		_ = closeOld() // A failed disk returns errors, but its files are closed.
		p.isClosing.Store(false)
		close(closed)
	}()
	select {
	case <-closed:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// checkFailedDiskIsClosed returns an error that says how to get rid of a failed disk that is open.
func (p *Pool) checkFailedDiskIsClosed() error {
	switch {
	case p.isClosing.Load():
		return fmt.Errorf("its failed disk is being closed; try again, or restart the server if that disk hangs: %w", cairn.ErrPrecondition)
	case p.Fault().Healthy() || p.MissingDiskError() != nil:
		return nil
	case p.Config.Path == "" || p.outdated.Load() != nil:
		return fmt.Errorf("its failed disk is still open; stop the server, replace the disk, and start the server first: %w", cairn.ErrPrecondition)
	}
	return fmt.Errorf("its failed disk is still open; detach it with umount -l, mount the new disk in its place, and try again in half a minute: %w", cairn.ErrPrecondition)
}
