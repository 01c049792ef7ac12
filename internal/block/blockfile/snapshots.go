package blockfile

import (
	"context"
	"io"

	"github.com/cairn-storage/cairn/drivers"
)

// Snapshotted is the layer that preserves blocks for a pool's snapshots before it changes them. It
// implements block.Device and drivers.WriteHook.
type Snapshotted struct {
	*Device
	Hook drivers.WriteHook // nil if the storage does that itself
}

// IsPrepared implements drivers.WriteHook.
func (s Snapshotted) IsPrepared(offset, length int64) bool {
	return s.Hook == nil || s.Hook.IsPrepared(offset, length)
}

// Prepare implements drivers.WriteHook.
func (s Snapshotted) Prepare(offset, length int64) error {
	if s.IsPrepared(offset, length) {
		return nil
	}
	if err := s.File.CheckLength(); err != nil { // The snapshot would get zeros for the lost blocks.
		return err
	}
	return s.Hook.Prepare(offset, length)
}

// Write implements block.Device.
func (s Snapshotted) Write(ctx context.Context, p []byte, offset int64) error {
	if err := s.Prepare(offset, int64(len(p))); err != nil {
		return err
	}
	return s.Device.Write(ctx, p, offset)
}

// Zero implements block.Device.
func (s Snapshotted) Zero(ctx context.Context, r drivers.Range, mayPunch bool) error {
	if err := s.Prepare(r.Start, r.Len()); err != nil {
		return err
	}
	return s.Device.Zero(ctx, r, mayPunch)
}

// ZeroFast is like Zero, but returns ErrSlowZero and changes nothing instead of writing zeros.
func (s Snapshotted) ZeroFast(r drivers.Range, mayPunch bool) error {
	if err := s.Prepare(r.Start, r.Len()); err != nil {
		return err
	}
	return s.File.Zero(r.Start, r.Len(), mayPunch, true)
}

// Discard frees a range as far as the device supports it. Its contents are then undefined.
func (s Snapshotted) Discard(r drivers.Range) error {
	if err := s.Prepare(r.Start, r.Len()); err != nil {
		return err
	}
	return s.discard(r)
}

// PoolSnapshot implements block.Snapshot for a snapshot that only its pool can read.
type PoolSnapshot struct{ drivers.VolumeReader }

// Read implements block.Reader.
func (s PoolSnapshot) Read(_ context.Context, p []byte, offset int64) error {
	_, err := io.ReadFull(io.NewSectionReader(s, offset, int64(len(p))), p)
	return err
}

// Extents implements block.Reader.
func (s PoolSnapshot) Extents(_ context.Context, r drivers.Range) ([]drivers.Range, error) {
	return s.DataRanges(r)
}
