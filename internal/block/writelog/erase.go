package writelog

import (
	"context"

	"github.com/cairn-storage/cairn/drivers"
)

// Erase overwrites the retired records now, and the others when checkpoints have retired them. A busy
// log would otherwise retain old data wherever its segments no longer reach. After a failure, each
// checkpoint tries again.
func (d *Device) Erase(ctx context.Context) {
	d.erasures.Store(1 + int64(len(d.allocated)))
	d.eraseIfDue(ctx)
}

func (d *Device) eraseIfDue(ctx context.Context) {
	if d.erasures.Load() <= 0 {
		return
	}
	d.appending.acquire()
	defer d.appending.release()
	if d.file == nil || d.needsResume { // See shrink.
		return
	}
	for slot := range d.allocated {
		if err := d.eraseSlot(ctx, slot); err != nil {
			d.cfg.Logger.Warn("write log: cannot overwrite its old records; retrying", "error", err)
			return
		}
	}
	d.erasures.Add(-1)
}

// eraseSlot retains the slot's space, which a full pool needs for revocations.
func (d *Device) eraseSlot(ctx context.Context, slot int) error {
	start, used := d.startOf(slot), int64(0)
	if slot == d.current.slot {
		used = d.current.size
	} else if d.sealed != nil {
		used = d.sealed.size
	}
	used = roundUp(used, blockSize) // An append fills its last block with zeros.
	allocated := max(used, d.allocated[slot])
	if allocated > used {
		if err := d.file.Write(ctx, make([]byte, allocated-used), start+used); err != nil {
			return err
		}
	}
	if allocated >= d.cfg.SegmentSize {
		return nil
	}
	// An earlier process may have used more.
	return d.file.Zero(ctx, drivers.Range{Start: start + allocated, End: start + d.cfg.SegmentSize}, true)
}
