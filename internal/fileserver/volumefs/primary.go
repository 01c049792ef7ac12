package volumefs

import (
	"context"
	"sync/atomic"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// primary is the part of mirror.Primary that drivers.Primary lacks.
type primary interface {
	block.Device
	OpenSnapshot(ctx context.Context, id cairn.SnapshotID) (block.Snapshot, error)
	WhyBlocked() error
}

// currentPrimary passes each request to the newest primary. A request that the previous one has
// rejected is repeated, as a host would after it has reconnected.
type currentPrimary struct{ device atomic.Pointer[block.Device] }

func (c *currentPrimary) set(device block.Device) { c.device.Store(&device) }
func (c *currentPrimary) get() block.Device       { return *c.device.Load() }

func (c *currentPrimary) Size() int64 { return c.get().Size() }

func (c *currentPrimary) Read(ctx context.Context, p []byte, offset int64) error {
	return c.get().Read(ctx, p, offset)
}

func (c *currentPrimary) Extents(ctx context.Context, r drivers.Range) ([]drivers.Range, error) {
	return c.get().Extents(ctx, r)
}

func (c *currentPrimary) Write(ctx context.Context, p []byte, offset int64) error {
	return c.get().Write(ctx, p, offset)
}

func (c *currentPrimary) WriteDurably(ctx context.Context, p []byte, offset int64) error {
	return block.WriteDurably(ctx, c.get(), p, offset)
}

func (c *currentPrimary) Zero(ctx context.Context, r drivers.Range, mayPunch bool) error {
	return c.get().Zero(ctx, r, mayPunch)
}

func (c *currentPrimary) Flush(ctx context.Context) error { return c.get().Flush(ctx) }
