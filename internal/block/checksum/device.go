package checksum

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// Device maintains the sums of a volume. The caller must not change a block twice at the same time.
// After a crash or a failed Flush, it must pass Distrust all that has changed since the last
// checkpoint began, except for what it passes to Restore.
type Device struct {
	Reader
	device writeLog
}

var _ block.Device = (*Device)(nil)

// New returns a device without sums.
func New(cfg Config, data block.Device) *Device {
	device, ok := data.(writeLog)
	if !ok {
		device = withoutLog{data}
	}
	return &Device{Reader: Reader{cfg: cfg, data: data}, device: device}
}

// Load starts to use existing sums, which must not predate a checkpoint. No change may have run.
// The caller must then extend the file to the device's FileSize.
func (d *Device) Load(ctx context.Context, file block.Device, checkpoint uint64) error {
	// An earlier process may have changed the mark of a lost block without syncing it.
	if err := file.Flush(ctx); err != nil {
		return fmt.Errorf("sync checksums: %w", err)
	}
	defer d.Label("") // The file may be a former snapshot.
	return d.load(ctx, file, file, checkpoint)
}

// Label makes the following checkpoints name a snapshot, or none if the ID is empty.
func (d *Device) Label(id cairn.SnapshotID) {
	if t := d.table.Load(); t != nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.label = labelOf(id)
	}
}

// Create erases a file of at least FileSize bytes, and starts to store sums in it. Changes may be in
// progress. It calls written for the ranges that may have data, whose sums are then uncertain.
func (d *Device) Create(ctx context.Context, file block.Device, written func() []drivers.Range) error {
	if err := errors.Join(file.Zero(ctx, drivers.Range{End: file.Size()}, true), file.Flush(ctx)); err != nil {
		return fmt.Errorf("erase checksums: %w", err)
	}
	t := newTable(d.cfg, d.data, file, file, superblock{})
	t.mu.Lock()
	defer t.mu.Unlock()
	d.table.Store(t) // From here on, no change can start that neither written nor the table learns of.
	t.distrust(written()...)
	t.isBuilding = len(t.uncertain) > 0
	return nil
}

// Distrust makes the sums of some ranges uncertain, because their data may have changed.
func (d *Device) Distrust(ranges ...drivers.Range) {
	d.Changes().Add(ranges...)
	if t := d.table.Load(); t != nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.distrust(ranges...)
	}
}

// IsCached reports whether a change of a range needs no I/O for its sums.
func (d *Device) IsCached(r drivers.Range) bool {
	t := d.table.Load()
	return t == nil || isAligned(r) && t.isCached(r)
}

// Flush implements block.Device. It leaves the sums to the next checkpoint.
func (d *Device) Flush(ctx context.Context) error { return d.device.Flush(ctx) }

// Write implements block.Device.
func (d *Device) Write(ctx context.Context, p []byte, offset int64) error {
	return d.change(ctx, span(offset, len(p)), p, func() (func(), error) { return d.device.BeginWrite(ctx, p, offset) })
}

// Zero implements block.Device.
func (d *Device) Zero(ctx context.Context, r drivers.Range, mayPunch bool) error {
	return d.change(ctx, r, nil, func() (func(), error) { return d.device.BeginZero(ctx, r, mayPunch, d.hasOnlyZeros(ctx, r)) })
}

// change calls begin to store p, or zeros if that is nil, and updates the sums.
func (d *Device) change(ctx context.Context, r drivers.Range, p []byte, begin func() (func(), error)) (err error) {
	apply, end := splitChange(begin)
	defer end()
	t := d.table.Load()
	if t == nil || r.Len() == 0 {
		return apply()
	}
	if p == nil {
		d.Changes().AddTrim(r)
	} else {
		d.Changes().Add(r)
	}
	inner, edges := d.Split(r)
	dataOf := func(part drivers.Range) []byte {
		if p == nil {
			return make([]byte, part.Len())
		}
		return p[part.Start-r.Start : part.End-r.Start]
	}
	var edgeSums [2]Sum
	renewed := inner // the part that gets valid sums
	for i, edge := range edges {
		if edgeSums[i], err = d.sumAfterPartialWrite(ctx, dataOf(edge), edge.Start); err != nil {
			return err
		}
		if edgeSums[i]&^Lost != None {
			renewed = drivers.Range{Start: min(renewed.Start, edge.Start), End: max(renewed.End, edge.End)}
		}
	}
	switch err = d.overwrite(ctx, renewed, apply); {
	case err != nil, inner.Len() <= 0:
	case p == nil:
		err = t.setZeros(ctx, WholeBlocks(inner), replacing)
	default:
		err = t.set(ctx, WholeBlocks(inner), appendSumsOf(make([]Sum, 0, 4), dataOf(inner)), replacing)
	}
	for i, edge := range edges {
		if err == nil && edgeSums[i] != None {
			err = t.set(ctx, WholeBlocks(edge), edgeSums[i:i+1], replacing)
		}
	}
	if err != nil {
		d.Distrust(r)
	}
	return err
}

// Split divides a range into the blocks that it covers, and its parts of up to two others.
func (d *Device) Split(r drivers.Range) (inner drivers.Range, edges []drivers.Range) {
	if r.Start%BlockSize != 0 {
		head := drivers.Range{Start: r.Start, End: min(r.End, (r.Start/BlockSize+1)*BlockSize)}
		edges, r.Start = append(edges, head), head.End
	}
	if r.Len() > 0 && r.End%BlockSize != 0 && r.End != d.Size() {
		tail := drivers.Range{Start: r.End / BlockSize * BlockSize, End: r.End}
		edges, r.End = append(edges, tail), tail.Start
	}
	return r, edges
}

// sumAfterPartialWrite verifies the old block, so that the new sum does not cover its damage. It
// returns None if the sum must stay uncertain.
func (d *Device) sumAfterPartialWrite(ctx context.Context, p []byte, offset int64) (Sum, error) {
	data, start := make([]byte, BlockSize), offset/BlockSize*BlockSize
	if err := ReadPadded(ctx, d.data, data, start); err != nil {
		return None, err
	}
	old, err := d.Check(ctx, data, start)
	switch {
	case err != nil, old[0].State == Unknown:
		return None, err
	case old[0].State == Damaged:
		return None | Lost, nil
	}
	copy(data[offset-start:], p)
	return Of(data), nil
}

func appendSumsOf(sums []Sum, p []byte) []Sum {
	for data := range slices.Chunk(p, BlockSize) {
		sums = append(sums, Of(data))
	}
	return sums
}

// Repair writes what whole blocks should contain, up to the end of the volume. Unlike after a failed
// Write, damaged blocks stay damaged.
func (d *Device) Repair(ctx context.Context, p []byte, offset int64) error {
	p = p[:min(int64(len(p)), d.Size()-offset)]
	d.Changes().Add(span(offset, len(p)))
	write, end := splitChange(func() (func(), error) { return d.device.BeginWrite(ctx, p, offset) })
	defer end()
	if err := d.overwrite(ctx, span(offset, len(p)), write); err != nil || !d.HasSums() {
		return err
	}
	return d.SetSums(ctx, offset, appendSumsOf(nil, p)...)
}

// SetSums replaces the sums of the blocks from an offset. The device must have sums.
func (d *Device) SetSums(ctx context.Context, offset int64, sums ...Sum) error {
	return d.table.Load().set(ctx, span(offset, len(sums)*BlockSize), sums, replacing)
}

// Confirm replaces the uncertain sums of whole blocks, and makes them certain. nil stands for zeros.
// The device must have sums.
func (d *Device) Confirm(ctx context.Context, blocks drivers.Range, sums []Sum) (err error) {
	t := d.table.Load()
	t.mu.Lock()
	uncertain, losses := t.uncertain.Within(blocks), t.losses
	t.mu.Unlock()
	for _, part := range uncertain {
		if sums == nil {
			err = t.setZeros(ctx, part, confirming)
		} else {
			err = t.set(ctx, part, sums[(part.Start-blocks.Start)/BlockSize:], confirming)
		}
		if err != nil {
			return err
		}
	}
	return t.trust(uncertain, losses)
}

// trust makes sums certain that were set while the table had a number of losses.
func (t *table) trust(uncertain block.Ranges, losses int) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.losses != losses {
		return ErrUncertain
	}
	t.uncertain, t.stale = t.uncertain.Without(uncertain), t.stale.Without(uncertain)
	t.isBuilding = t.isBuilding && len(t.uncertain) > 0
	return nil
}
