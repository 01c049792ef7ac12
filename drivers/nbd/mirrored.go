package nbd

import (
	"errors"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

// The device of a synchronous volume is opened read-only. Changes go through its drivers.Primary,
// and reads wait there for overlapping writes. Such waits hold no I/O slot, because they last for as
// long as the volume has too few replicas.

// ServesPrimary implements drivers.PrimaryServer.
func (*Exporter) ServesPrimary() bool { return true }

// executeMirroredWrite runs a write, trim, write-zeroes or flush request on all replicas.
func (c *connection) executeMirroredWrite(primary drivers.Primary, q request, payload *buffer) (err error) {
	if c.volume.checkLeaseAndEpoch() != nil {
		c.abort()
		return errClosed
	}
	r := drivers.Range{Start: int64(q.offset), End: int64(q.offset) + int64(q.length)}
	switch {
	case q.command == cmdWrite:
		err = primary.Write(c.ctx, payload.data(), r.Start)
	case q.command == cmdWriteZeroes && q.flags&flagFastZero != 0:
		return blockfile.ErrSlowZero // Some replica's pool may have to write the zeros.
	case q.command != cmdFlush:
		// A trim also leaves zeros, or the replicas could differ.
		err = primary.Zero(c.ctx, r, q.flags&flagNoHole == 0)
	}
	if err == nil && (q.command == cmdFlush || q.flags&flagFUA != 0) {
		err = primary.Flush(c.ctx)
	}
	return c.abortIfInterrupted(err)
}

// abortIfInterrupted closes the connection if the primary has stopped, so that the client repeats
// the request at the next one. It returns errClosed then, and any other error unchanged.
func (c *connection) abortIfInterrupted(err error) error {
	if err == nil || !errors.Is(err, cairn.ErrStale) && c.ctx.Err() == nil {
		return err
	}
	c.abort()
	return errClosed
}

// withRange is withDevice for a call that reads a range.
func (c *connection) withRange(offset, length int64, do func(*device) error) error {
	primary := c.volume.device.primary
	if primary == nil {
		return c.withDevice(do)
	}
	return c.abortIfInterrupted(primary.View(c.ctx, drivers.Range{Start: offset, End: offset + length}, func() error { return c.withDevice(do) }))
}

// readDevice fills p from the device, or from a mirror if the device fails.
func (c *connection) readDevice(p []byte, offset int64) error {
	err := c.withRange(offset, int64(len(p)), func(d *device) error { return d.read(p, offset) })
	primary := c.volume.device.primary
	if err == nil || primary == nil || errors.Is(err, errClosed) {
		return err
	}
	if repairErr := c.abortIfInterrupted(primary.Repair(c.ctx, p, offset)); repairErr != nil {
		return errors.Join(err, repairErr)
	}
	// The lease may have expired while the mirror was queried.
	return c.withDevice(func(*device) error { return nil })
}

// readCached fills p if that needs no waiting, and reports whether it did.
func (v *volume) readCached(p []byte, offset int64) bool {
	read := func() bool { return v.checkLeaseAndEpoch() == nil && v.device.readCached(p, offset) }
	if v.device.primary == nil {
		return read()
	}
	return v.device.primary.TryView(drivers.Range{Start: offset, End: offset + int64(len(p))}, read)
}
