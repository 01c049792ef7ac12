package volume

import (
	"context"
	"math"

	"golang.org/x/sync/semaphore"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/internal/block/space"
)

const allRequests = math.MaxInt32

// layerSwitch passes requests to a layer that can be replaced between them. So hosts stay connected
// while their volume gets a cipher.
type layerSwitch struct {
	primary *mirror.Primary     // for the requests that do not depend on the layer
	gate    *semaphore.Weighted // each request holds one unit
	layer   space.Primary       // nil if no request may pass any more
}

func newLayerSwitch(primary *mirror.Primary) *layerSwitch {
	return &layerSwitch{primary: primary, gate: semaphore.NewWeighted(allRequests)}
}

// exclusively calls change while no request is in progress. Only change may set s.layer.
func (s *layerSwitch) exclusively(ctx context.Context, change func() error) error {
	if err := s.gate.Acquire(ctx, allRequests); err != nil {
		return err
	}
	defer s.gate.Release(allRequests)
	return change()
}

func (s *layerSwitch) pass(ctx context.Context, request func() error) error {
	if err := s.gate.Acquire(ctx, 1); err != nil {
		return err
	}
	defer s.gate.Release(1)
	if s.layer == nil {
		return mirror.ErrStopped
	}
	return request()
}

func (s *layerSwitch) tryPass(request func() bool) bool {
	if !s.gate.TryAcquire(1) {
		return false
	}
	defer s.gate.Release(1)
	return s.layer != nil && request()
}

func (s *layerSwitch) Size() int64                     { return s.primary.Size() }
func (s *layerSwitch) Losses() uint64                  { return s.primary.Losses() }
func (s *layerSwitch) WhyBlocked() error               { return s.primary.WhyBlocked() }
func (s *layerSwitch) Flush(ctx context.Context) error { return s.primary.Flush(ctx) }

func (s *layerSwitch) Read(ctx context.Context, p []byte, offset int64) error {
	return s.pass(ctx, func() error { return s.layer.Read(ctx, p, offset) })
}

func (s *layerSwitch) Repair(ctx context.Context, p []byte, offset int64) error {
	return s.pass(ctx, func() error { return s.layer.Repair(ctx, p, offset) })
}

func (s *layerSwitch) Write(ctx context.Context, p []byte, offset int64) error {
	return s.pass(ctx, func() error { return s.layer.Write(ctx, p, offset) })
}

func (s *layerSwitch) WriteDurably(ctx context.Context, p []byte, offset int64) error {
	return s.pass(ctx, func() error { return s.layer.WriteDurably(ctx, p, offset) })
}

func (s *layerSwitch) Zero(ctx context.Context, r drivers.Range, mayPunch bool) error {
	return s.pass(ctx, func() error { return s.layer.Zero(ctx, r, mayPunch) })
}

func (s *layerSwitch) View(ctx context.Context, r drivers.Range, read func() error) error {
	return s.pass(ctx, func() error { return s.layer.View(ctx, r, read) })
}

func (s *layerSwitch) Extents(ctx context.Context, r drivers.Range) (data []drivers.Range, err error) {
	err = s.pass(ctx, func() error {
		data, err = s.layer.Extents(ctx, r)
		return err
	})
	return data, err
}

func (s *layerSwitch) OpenSnapshot(ctx context.Context, id cairn.SnapshotID) (block.Snapshot, error) {
	// The layer is only chosen inside the gate, because a pool may take long to open a snapshot.
	var layer space.Primary
	if err := s.pass(ctx, func() error { layer = s.layer; return nil }); err != nil {
		return nil, err
	}
	return layer.OpenSnapshot(ctx, id)
}

func (s *layerSwitch) TryRead(p []byte, offset int64) bool {
	return s.tryPass(func() bool { return s.layer.TryRead(p, offset) })
}

func (s *layerSwitch) TryView(r drivers.Range, read func() bool) bool {
	return s.tryPass(func() bool { return s.layer.TryView(r, read) })
}

func (s *layerSwitch) TryWrite(p []byte, offset int64) (pending drivers.PendingWrite) {
	s.tryPass(func() bool { pending = s.layer.TryWrite(p, offset); return true })
	return pending
}
