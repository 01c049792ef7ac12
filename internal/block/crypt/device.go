package crypt

import (
	"context"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// Device encrypts the layer below, which must not retain the buffer of a write. After a failed
// change, that layer must apply it before any later request for its range, or never.
type Device struct {
	reader
	device block.Device
	locks  sectorLock
}

// NewDevice returns the plaintext of an encrypted device. All changes must use the same Device.
func NewDevice(below block.Device, c *Cipher) *Device {
	return &Device{reader: reader{below: below, cipher: c}, device: below}
}

// Flush implements block.Device.
func (d *Device) Flush(ctx context.Context) error { return d.device.Flush(ctx) }

// Write implements block.Device.
func (d *Device) Write(ctx context.Context, p []byte, offset int64) error {
	return d.write(ctx, p, offset, block.Device.Write)
}

// WriteDurably implements block.DurableWriter.
func (d *Device) WriteDurably(ctx context.Context, p []byte, offset int64) error {
	return d.write(ctx, p, offset, func(below block.Device, ctx context.Context, p []byte, offset int64) error {
		return block.WriteDurably(ctx, below, p, offset)
	})
}

func (d *Device) write(ctx context.Context, p []byte, offset int64, store func(block.Device, context.Context, []byte, int64) error) error {
	whole, isPartial := wholeSectors(rangeOf(p, offset)), !isAligned(p, offset)
	held, err := d.locks.lock(ctx, whole, isPartial)
	if err != nil {
		return err
	}
	defer d.locks.unlock(held)
	buffer := d.getBuffer(whole.Len())
	defer d.buffers.Put(buffer)
	if isPartial {
		if err := d.merge(ctx, *buffer, p, offset); err != nil {
			return err
		}
		p = *buffer
	}
	d.cipher.Encrypt(*buffer, p, whole.Start)
	return store(d.device, ctx, *buffer, whole.Start)
}

// merge fills the sectors that a write touches with its data, and with their plaintext around it.
func (d *Device) merge(ctx context.Context, sectors, p []byte, offset int64) error {
	r := rangeOf(p, offset)
	whole := wholeSectors(r)
	if r.Start > whole.Start {
		if err := d.readSectors(ctx, sectors[:SectorSize], whole.Start); err != nil {
			return err
		}
	}
	if r.End < whole.End {
		if err := d.readSectors(ctx, sectors[len(sectors)-SectorSize:], whole.End-SectorSize); err != nil {
			return err
		}
	}
	copy(sectors[r.Start-whole.Start:], p)
	return nil
}

// Zero implements block.Device. Whole sectors are stored as zeros, so they can become holes.
func (d *Device) Zero(ctx context.Context, r drivers.Range, mayPunch bool) error {
	inner := drivers.Range{Start: (r.Start + SectorSize - 1) &^ (SectorSize - 1), End: r.End &^ (SectorSize - 1)}
	if inner.Len() <= 0 {
		return d.zeroPart(ctx, r)
	}
	for _, edge := range [...]drivers.Range{{Start: r.Start, End: inner.Start}, {Start: inner.End, End: r.End}} {
		if err := d.zeroPart(ctx, edge); err != nil {
			return err
		}
	}
	held, err := d.locks.lock(ctx, inner, false)
	if err != nil {
		return err
	}
	defer d.locks.unlock(held)
	return d.device.Zero(ctx, inner, mayPunch)
}

func (d *Device) zeroPart(ctx context.Context, r drivers.Range) error {
	if r.Len() <= 0 {
		return nil
	}
	return d.Write(ctx, make([]byte, r.Len()), r.Start)
}
