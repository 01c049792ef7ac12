package writelog

import (
	"cmp"
	"context"
	"fmt"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// semaphore is a mutex that is held across I/O. A synctest bubble counts its waiters as blocked.
type semaphore chan struct{}

func newSemaphore() semaphore { return make(semaphore, 1) }

func (s semaphore) acquire() { s <- struct{}{} }
func (s semaphore) release() { <-s }

// syncer lets callers share the syncs of one file. They never overlap, because the kernel reports a
// lost page to only one of them.
type syncer struct {
	running semaphore
	// These count the records of the log, or the changes of the store. Device.mu guards them.
	written, synced uint64
}

// always is a count that no earlier sync satisfies.
const always = ^uint64(0)

func wrap(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("write log: %w", err)
}

func (d *Device) countsOf(s *syncer) (written, synced uint64, failure error) {
	defer d.lock()()
	return s.written, s.synced, d.failure
}

// syncUpTo returns once a file is durable up to a count.
func (d *Device) syncUpTo(s *syncer, file block.Device, count uint64) error {
	if _, synced, failure := d.countsOf(s); synced >= count {
		return failure
	}
	s.running.acquire()
	defer s.running.release()
	written, synced, failure := d.countsOf(s)
	if synced >= count || failure != nil {
		return failure
	}
	if err := file.Flush(context.Background()); err != nil {
		return d.fail(err)
	}
	defer d.lock()()
	s.synced = written
	return nil
}

// fail rejects all flushes and changes until Reload.
func (d *Device) fail(err error) error {
	defer d.lock()()
	d.failure = cmp.Or(d.failure, err)
	return err
}

// report tells the owner if an error comes with a failed sync. The caller holds no lock.
func (d *Device) report(err error) error {
	if err == nil {
		return nil
	}
	if _, _, failure := d.countsOf(&d.logSync); failure != nil && d.cfg.Failed != nil {
		d.cfg.Failed()
	}
	return err
}

func (d *Device) syncStore(count uint64) error { return d.syncUpTo(&d.storeSync, d.cfg.Store, count) }

func (d *Device) syncLog() error {
	d.mu.Lock()
	file, written := d.file, d.logSync.written
	d.mu.Unlock()
	if file == nil {
		return nil
	}
	return d.syncUpTo(&d.logSync, file, written)
}

// countDirectChange returns the count of storeSync that makes the change durable.
func (d *Device) countDirectChange() uint64 {
	defer d.lock()()
	d.storeSync.written++
	d.lastDirect = d.storeSync.written
	return d.lastDirect
}

// countDrain is like countDirectChange, but no flush waits for what the log has too.
func (d *Device) countDrain() uint64 {
	defer d.lock()()
	d.storeSync.written++
	return d.storeSync.written
}

// SyncRecords makes it durable where all completed changes were, but not all their data.
func (d *Device) SyncRecords() error { return d.report(d.syncLog()) }

// SetPosition names the state after all completed changes. The next Flush stores it.
func (d *Device) SetPosition(p Position) {
	defer d.lock()()
	if d.file != nil && p.Compare(d.position) > 0 {
		d.position = p
	}
}

// Flush implements block.Device.
func (d *Device) Flush(ctx context.Context) error {
	d.mu.Lock()
	hasLog, isPositionNew := d.file != nil, d.position != d.storedPosition
	direct, isStoreSynced := d.lastDirect, d.storeSync.synced >= d.lastDirect
	d.mu.Unlock()
	if !hasLog {
		return d.syncStore(always)
	}
	if isPositionNew {
		// No data depends on the position, so a full pool must not turn this flush into a loss.
		if err := d.storePosition(ctx); err != nil {
			d.positionWarning.Do(func() { d.cfg.Logger.Warn("write log: cannot store the position of a flush", "error", err) })
		}
	}
	if isStoreSynced {
		return d.syncLog()
	}
	stored := make(chan error, 1)
	go func() { stored <- d.syncStore(direct) }()
	return cmp.Or(d.syncLog(), <-stored)
}

func (d *Device) storePosition(ctx context.Context) error {
	d.appending.acquire()
	defer d.appending.release()
	if d.current.size+headerSize > d.unreservedSize() {
		return d.updateSuperblock(ctx, func(*superblock) {})
	}
	p := d.Status().Position
	return d.append(ctx, record{kind: kindPosition, Range: drivers.Range{Start: int64(p.Era), End: int64(p.Seq)}})
}
