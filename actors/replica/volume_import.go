package replica

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// ReceiveVolume opens the active replica of a local volume, calls wait while clients write to it
// through its exporter, and flushes it. It returns the first sector.
func (v *Locker) ReceiveVolume(ctx context.Context, id cairn.ReplicaID, wait func(context.Context) error) (sector []byte, err error) {
	err = v.RestoreInto(ctx, id, func(ctx context.Context, object drivers.Object) (err error) {
		sector, err = flushAfterWrite(object.Root, func() error { return v.Actor.flushMirrorsAfter(ctx, id, wait) })
		if err != nil {
			return err
		}
		primary, err := v.Actor.waitForPrimary(ctx, id)
		if primary == nil {
			return err
		}
		return primary.Read(ctx, sector, 0) // The sector may be only in the write log.
	})
	return sector, err
}

// flushMirrorsAfter calls write, and then flushes all replicas if the volume is synchronous. It
// fails if writes may have been lost in between.
func (a *Actor) flushMirrorsAfter(ctx context.Context, id cairn.ReplicaID, write func(context.Context) error) error {
	view := a.cfg.Viewer.View()
	row := view.Replica(id)
	if row == nil {
		return fmt.Errorf("replica %s: was deleted meanwhile: %w", id, cairn.ErrStale)
	}
	before := view.MirrorSet(row.Share)
	if err := write(ctx); err != nil || before == nil {
		return err
	}
	primary := a.findPrimary(id)
	if primary == nil || primary.Losses() != before.CacheLosses() {
		return fmt.Errorf("the primary has failed meanwhile: %w", cairn.ErrUnavailable)
	}
	ctx, cancel := context.WithTimeout(ctx, maxImportFlush)
	defer cancel()
	return wrapError("flush the mirrors", primary.Flush(ctx))
}

// maxImportFlush bounds the wait for the mirrors at the end of an import.
const maxImportFlush = 10 * time.Minute

// flushAfterWrite calls write, flushes the device at path, and returns its first sector. It opens
// the device first: Linux reports a writeback error once to each descriptor that was open when the
// error occurred, so a descriptor opened later can miss it.
func flushAfterWrite(path string, write func() error) (sector []byte, err error) {
	device, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	// Ignore the error from Close, because the descriptor is read-only.
	defer func() { _ = device.Close() }()
	if err := write(); err != nil {
		return nil, err
	}
	if err := device.Sync(); errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		return nil, fmt.Errorf("flush: %w", cairn.ErrNoSpace)
	} else if err != nil {
		return nil, fmt.Errorf("flush: %w", errors.Unwrap(err))
	}
	opened, err := device.Stat()
	if err != nil {
		return nil, err
	}
	if now, err := os.Stat(path); err != nil || !os.SameFile(opened, now) {
		return nil, errors.Join(errors.New("the volume was removed from its pool meanwhile"), err)
	}
	// The kernel's iSCSI target bypasses the page cache, which may still hold an old sector that
	// udev read.
	_ = unix.Fadvise(int(device.Fd()), 0, 0, unix.FADV_DONTNEED)
	sector = make([]byte, cairn.DefaultSectorSize)
	n, err := device.ReadAt(sector, 0)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return sector[:n], err
}
