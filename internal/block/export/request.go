package export

import (
	"context"
	"time"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/nbd/client"
)

// The methods of this file need a started session, and a unit of its budget.

const (
	// MaxInlineSize is the largest read or write that a connection's reader should execute itself.
	MaxInlineSize = 32 << 10
	// A write that takes longer than slowWriteThreshold has waited for the disk instead of only
	// copying into the page cache. The next writes probably will too, so none runs inline for
	// slowWriteCooldown.
	slowWriteThreshold = 10 * time.Millisecond
	slowWriteCooldown  = 100 * time.Millisecond
)

// Admit is like that of hostio.Executor. Read and Change call it.
func (v *Volume) Admit(ctx context.Context, q *client.Request) error { return v.device.Admit(ctx, q) }

// TryAdmit is like that of hostio.Executor.
func (v *Volume) TryAdmit(q client.Request) bool { return v.device.TryAdmit(q) }

// Read runs a valid request that changes nothing. The errors are those of hostio.Executor.
func (v *Volume) Read(ctx context.Context, q client.Request, data []byte) error {
	return v.device.Execute(ctx, q, data)
}

// Change runs a valid write, trim, write-zeroes or flush request. It waits while the volume is
// quiesced.
func (v *Volume) Change(ctx context.Context, q client.Request, data []byte) error {
	if err := v.Admit(ctx, &q); err != nil { // A snapshot would wait for a writer that is throttled.
		return err
	}
	if err := v.writers.Acquire(ctx, 1); err != nil {
		return err
	}
	defer v.writers.Release(1)
	return v.device.Execute(ctx, q, data)
}

// Extents returns the parts of a range that may have data.
func (v *Volume) Extents(ctx context.Context, r drivers.Range) ([]drivers.Range, error) {
	return v.device.Extents(ctx, r)
}

// TryRead fills p if that needs no waiting, and reports whether it did.
func (v *Volume) TryRead(p []byte, offset int64) bool { return v.device.TryRead(p, offset) }

// TryWrite is like that of hostio.Executor. It also declines while the volume is quiesced, and after
// a slow write.
func (v *Volume) TryWrite(ctx context.Context, p []byte, offset int64) (isStarted bool, pending drivers.PendingWrite, err error) {
	start := time.Now()
	if start.UnixNano() < v.slowUntil.Load() || !v.writers.TryAcquire(1) {
		return false, nil, nil
	}
	// No snapshot can start while this is one of the writers.
	isStarted, pending, err = v.device.TryWrite(ctx, p, offset)
	v.writers.Release(1)
	if now := time.Now(); now.Sub(start) > slowWriteThreshold {
		v.slowUntil.Store(now.Add(slowWriteCooldown).UnixNano())
	}
	return isStarted, pending, err
}
