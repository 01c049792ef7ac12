package crypt

import (
	"context"
	"io"
	"sync"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

// reader decrypts the layer below.
type reader struct {
	below   block.Reader
	base    block.Reader // nil unless the volume is being converted
	cipher  *Cipher
	buffers sync.Pool // of *[]byte
}

// NewReader returns the plaintext of an encrypted volume or snapshot.
func NewReader(below block.Reader, c *Cipher) block.Reader { return &reader{below: below, cipher: c} }

// NewSnapshot is NewReader for a snapshot. The result is a mirror.ChangeRecord if below is one.
func NewSnapshot(below block.Snapshot, c *Cipher) block.Snapshot {
	s := snapshot{NewReader(below, c), below}
	if record, ok := below.(mirror.ChangeRecord); ok {
		return recordedSnapshot{s, record}
	}
	return s
}

type snapshot struct {
	block.Reader
	io.Closer
}

// recordedSnapshot reports the changes of the ciphertext, which cover those of the plaintext.
type recordedSnapshot struct {
	snapshot
	mirror.ChangeRecord
}

func (s recordedSnapshot) Written(ctx context.Context, r drivers.Range) (block.Ranges, error) {
	written, err := s.ChangeRecord.Written(ctx, wholeSectors(r))
	return sectorsWithin(written, r), err
}

func (d *reader) Size() int64 { return d.below.Size() }

func (d *reader) Extents(ctx context.Context, r drivers.Range) ([]drivers.Range, error) {
	data, err := d.below.Extents(ctx, wholeSectors(r))
	return sectorsWithin(data, r), err
}

func (d *reader) Read(ctx context.Context, p []byte, offset int64) error {
	if isAligned(p, offset) {
		return d.readSectors(ctx, p, offset)
	}
	whole := wholeSectors(rangeOf(p, offset))
	buffer := d.getBuffer(whole.Len())
	defer d.buffers.Put(buffer)
	if err := d.readSectors(ctx, *buffer, whole.Start); err != nil {
		return err
	}
	copy(p, (*buffer)[offset-whole.Start:])
	return nil
}

func (d *reader) readSectors(ctx context.Context, p []byte, offset int64) error {
	if err := d.below.Read(ctx, p, offset); err != nil {
		return err
	}
	if d.base != nil {
		return d.decryptChanged(ctx, p, offset)
	}
	d.cipher.Decrypt(p, offset)
	return nil
}

func (d *reader) getBuffer(size int64) *[]byte {
	buffer, _ := d.buffers.Get().(*[]byte)
	if buffer == nil || int64(cap(*buffer)) < size {
		return new(make([]byte, size))
	}
	*buffer = (*buffer)[:size]
	return buffer
}

func rangeOf(p []byte, offset int64) drivers.Range {
	return drivers.Range{Start: offset, End: offset + int64(len(p))}
}

// wholeSectors returns the sectors that a range touches.
func wholeSectors(r drivers.Range) drivers.Range {
	return drivers.Range{Start: r.Start &^ (SectorSize - 1), End: (r.End + SectorSize - 1) &^ (SectorSize - 1)}
}

// sectorsWithin returns the parts of r in the sectors that some sorted ranges touch.
func sectorsWithin(ranges []drivers.Range, r drivers.Range) (parts block.Ranges) {
	for _, part := range ranges {
		part = wholeSectors(part)
		parts = block.AppendRange(parts, drivers.Range{Start: max(part.Start, r.Start), End: min(part.End, r.End)})
	}
	return parts
}
