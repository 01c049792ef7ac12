package crypt

import (
	"bytes"
	"context"
	"fmt"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/space"
)

// A volume that is being converted has a base: a snapshot of its last state without encryption. All
// later writes are encrypted, so a sector is plaintext exactly if it equals that sector of the base.

// blockSize is the unit of checksums and of allocation. A write of less would read the rest again.
const blockSize = 4096

// NewConvertingReader is NewReader for a volume that is being converted.
func NewConvertingReader(below, base block.Reader, c *Cipher) block.Reader {
	return &reader{below: below, base: base, cipher: c}
}

// Converter is the Primary of a volume that is being converted.
type Converter struct{ *Primary }

// NewConverter is NewPrimary for a volume that is being converted.
func NewConverter(below space.Primary, base block.Reader, c *Cipher, snapshotCipher SnapshotCipher) Converter {
	p := NewPrimary(below, c, snapshotCipher)
	p.base = base
	return Converter{p}
}

// TryRead implements block.CachedReader. The base has no such path.
func (Converter) TryRead([]byte, int64) bool { return false }

// Admit calls write if the pools have space for some bytes, and otherwise returns an error.
type Admit func(bytes int64, write func() error) error

// Convert encrypts the plaintext in some whole sectors, whose other changes wait meanwhile. It
// leaves holes alone, and does not flush.
func (c Converter) Convert(ctx context.Context, r drivers.Range, admit Admit) error {
	held, err := c.locks.lock(ctx, r, true)
	if err != nil {
		return err
	}
	defer c.locks.unlock(held)
	buffer := c.getBuffer(r.Len())
	defer c.buffers.Put(buffer)
	if err := c.below.Read(ctx, *buffer, r.Start); err != nil {
		return err
	}
	plain, err := c.findPlaintext(ctx, *buffer, r.Start)
	if err != nil || len(plain) == 0 {
		return err
	}
	var changed block.Ranges
	for _, run := range plain {
		data := (*buffer)[run.Start-r.Start : run.End-r.Start]
		c.cipher.Encrypt(data, data, run.Start)
		changed = block.AppendRange(changed, drivers.Range{
			Start: max(r.Start, run.Start&^(blockSize-1)), End: min(r.End, (run.End+blockSize-1)&^(blockSize-1)),
		})
	}
	return admit(changed.Total(), func() error {
		for _, run := range changed {
			if err := c.device.Write(ctx, (*buffer)[run.Start-r.Start:run.End-r.Start], run.Start); err != nil {
				return err
			}
		}
		return nil
	})
}

// findPlaintext returns the plaintext among stored sectors, except zeros. It does not read the base
// where the volume has zeros, so discarding a block ends the effect of damage to the base.
func (d *reader) findPlaintext(ctx context.Context, stored []byte, offset int64) (plain block.Ranges, _ error) {
	var nonzero block.Ranges
	for at := offset; at < min(offset+int64(len(stored)), d.base.Size()); at += SectorSize {
		if !isZero(stored[at-offset:]) {
			nonzero = block.AppendRange(nonzero, drivers.Range{Start: at, End: at + SectorSize})
		}
	}
	buffer := d.getBuffer(int64(len(stored)))
	defer d.buffers.Put(buffer)
	for _, run := range nonzero {
		if err := d.base.Read(ctx, (*buffer)[run.Start-offset:run.End-offset], run.Start); err != nil {
			return nil, fmt.Errorf("read the snapshot from before the encryption: %w", err)
		}
		for at := run.Start; at < run.End; at += SectorSize {
			if bytes.Equal(stored[at-offset:][:SectorSize], (*buffer)[at-offset:][:SectorSize]) {
				plain = block.AppendRange(plain, drivers.Range{Start: at, End: at + SectorSize})
			}
		}
	}
	return plain, nil
}

// decryptChanged decrypts the stored sectors that differ from the base.
func (d *reader) decryptChanged(ctx context.Context, stored []byte, offset int64) error {
	plain, err := d.findPlaintext(ctx, stored, offset)
	if err != nil {
		return err
	}
	for _, run := range (block.Ranges{rangeOf(stored, offset)}).Without(plain) {
		d.cipher.Decrypt(stored[run.Start-offset:run.End-offset], run.Start)
	}
	return nil
}
