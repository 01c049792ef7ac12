// Package hostio executes the requests of hosts on any block.Device, and fences them. The NBD server
// and the local disk for iSCSI add only their transports.
package hostio

import (
	"context"
	"fmt"

	"golang.org/x/sync/semaphore"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
	"github.com/cairn-storage/cairn/internal/block/ratelimit"
)

// Parts of NBD that package client does not use.
const (
	cmdCache     = 5
	flagNoHole   = 1 << 1
	flagFastZero = 1 << 4
)

// Executor executes requests. An error is cairn.ErrStale if the host must repeat its request at the
// volume's new location, instead of treating its data as lost.
type Executor struct {
	Device block.Device
	// MayServe reports whether this node still has its lease and the volume's epoch.
	MayServe func() bool
	// Threads limit the concurrent calls of the device.
	Threads []*semaphore.Weighted
	// Readers, if not nil, limits the concurrent calls that read.
	Readers *semaphore.Weighted
	// Limiter, if not nil, limits the rate of the requests.
	Limiter *ratelimit.Limiter
}

// discarder is a device whose trims need not leave zeros, because it has no replicas to agree with.
type discarder interface {
	Discard(r drivers.Range) error
	ZeroFast(r drivers.Range, mayPunch bool) error
}

type prefetcher interface{ Prefetch(r drivers.Range) error }

var errFenced = fmt.Errorf("this node may no longer serve the volume: %w", cairn.ErrStale)

func (e *Executor) call(ctx context.Context, do func() error) error {
	for _, threads := range e.Threads {
		if err := threads.Acquire(ctx, 1); err != nil {
			return err
		}
		defer threads.Release(1)
	}
	if !e.MayServe() {
		return errFenced
	}
	return do()
}

// read checks the lease again, because it may expire while the read waits.
func (e *Executor) read(ctx context.Context, do func() error) error {
	if e.Readers != nil {
		if err := e.Readers.Acquire(ctx, 1); err != nil {
			return err
		}
		defer e.Readers.Release(1)
	}
	err := e.call(ctx, do)
	if !e.MayServe() {
		return errFenced
	}
	return err
}

// Execute runs a valid request. data is what it reads or writes.
func (e *Executor) Execute(ctx context.Context, q client.Request, data []byte) error {
	if err := e.Admit(ctx, &q); err != nil {
		return err
	}
	r := drivers.Range{Start: int64(q.Offset), End: int64(q.Offset) + int64(q.Length)}
	switch {
	case q.Command == client.Flush:
		return e.call(ctx, func() error { return e.Device.Flush(ctx) })
	case q.Length == 0:
		return e.call(ctx, func() error { return nil })
	case q.Command == client.Read:
		return e.read(ctx, func() error { return e.Device.Read(ctx, data, r.Start) })
	case q.Command == cmdCache:
		return e.call(ctx, func() error {
			if p, ok := e.Device.(prefetcher); ok {
				return p.Prefetch(r)
			}
			return nil
		})
	}
	// Copying blocks for a snapshot can take long, so check the lease again after it.
	if hook, ok := e.Device.(drivers.WriteHook); ok && !hook.IsPrepared(r.Start, r.Len()) {
		if err := e.call(ctx, func() error { return hook.Prepare(r.Start, r.Len()) }); err != nil {
			return err
		}
	}
	return e.call(ctx, func() error {
		if q.Command == client.Write && q.Flags&client.FlagFUA != 0 {
			return block.WriteDurably(ctx, e.Device, data, r.Start)
		}
		if err := e.change(ctx, q, r, data); err != nil || q.Flags&client.FlagFUA == 0 {
			return err
		}
		return e.Device.Flush(ctx)
	})
}

func (e *Executor) change(ctx context.Context, q client.Request, r drivers.Range, data []byte) error {
	d, canDiscard := e.Device.(discarder)
	mayPunch, isFast := q.Flags&flagNoHole == 0, q.Command == client.WriteZeroes && q.Flags&flagFastZero != 0
	switch {
	case q.Command == client.Write:
		return e.Device.Write(ctx, data, r.Start)
	case q.Command == client.Trim && canDiscard:
		return d.Discard(r)
	case isFast && canDiscard:
		return d.ZeroFast(r, mayPunch)
	case isFast:
		return blockfile.ErrSlowZero
	case q.Command == client.Trim, q.Command == client.WriteZeroes:
		return e.Device.Zero(ctx, r, mayPunch)
	}
	return cairn.ErrNotSupported
}

// Extents returns the parts of a range that may have data.
func (e *Executor) Extents(ctx context.Context, r drivers.Range) (data []drivers.Range, err error) {
	err = e.read(ctx, func() error {
		data, err = e.Device.Extents(ctx, r)
		return err
	})
	return data, err
}

// TryRead fills p if that needs no waiting, and reports whether it did.
func (e *Executor) TryRead(p []byte, offset int64) bool {
	cached, ok := e.Device.(block.CachedReader)
	return ok && !e.Limiter.IsLimiting() && cached.TryRead(p, offset) && e.MayServe()
}

type starter interface {
	TryWrite(data []byte, offset int64) drivers.PendingWrite
}

// TryWrite starts a write unless it would have to wait first. pending is nil if the write has also
// ended, with the result err. No snapshot may start during the call.
func (e *Executor) TryWrite(ctx context.Context, p []byte, offset int64) (isStarted bool, pending drivers.PendingWrite, err error) {
	if e.Limiter.IsLimiting() {
		return false, nil, nil
	}
	if hook, ok := e.Device.(drivers.WriteHook); ok && !hook.IsPrepared(offset, int64(len(p))) || !e.MayServe() {
		return false, nil, nil
	}
	if s, ok := e.Device.(starter); ok {
		pending = s.TryWrite(p, offset)
		return pending != nil, pending, nil
	}
	return true, nil, e.Device.Write(ctx, p, offset)
}
