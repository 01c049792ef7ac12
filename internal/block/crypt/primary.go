package crypt

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/space"
)

// SnapshotCipher returns the cipher of a snapshot, or nil for one that precedes the encryption of
// its volume.
type SnapshotCipher func(context.Context, cairn.SnapshotID) (*Cipher, error)

// Primary encrypts a synchronous volume. It does not embed the primary below, so that no method
// can bypass it.
type Primary struct {
	*Device
	primary        space.Primary
	snapshotCipher SnapshotCipher
}

var _ space.Primary = (*Primary)(nil)

// NewPrimary returns the layer above a primary. If snapshotCipher is nil, all snapshots have c.
func NewPrimary(below space.Primary, c *Cipher, snapshotCipher SnapshotCipher) *Primary {
	if snapshotCipher == nil {
		snapshotCipher = func(context.Context, cairn.SnapshotID) (*Cipher, error) { return c, nil }
	}
	return &Primary{Device: NewDevice(below, c), primary: below, snapshotCipher: snapshotCipher}
}

// TryRead implements block.CachedReader.
func (p *Primary) TryRead(data []byte, offset int64) bool {
	if !isAligned(data, offset) || !p.primary.TryRead(data, offset) {
		return false
	}
	p.cipher.Decrypt(data, offset)
	return true
}

// TryWrite implements drivers.Primary. The lock need not outlast the call, because the primary
// makes later reads of the range wait for the write.
func (p *Primary) TryWrite(data []byte, offset int64) drivers.PendingWrite {
	if !isAligned(data, offset) {
		return nil
	}
	held := p.locks.tryShare(rangeOf(data, offset))
	if held == nil {
		return nil
	}
	defer p.locks.unlock(held)
	buffer := p.getBuffer(int64(len(data)))
	defer p.buffers.Put(buffer)
	p.cipher.Encrypt(*buffer, data, offset)
	return p.primary.TryWrite(*buffer, offset)
}

// OpenSnapshot implements space.Primary.
func (p *Primary) OpenSnapshot(ctx context.Context, id cairn.SnapshotID) (block.Snapshot, error) {
	c, err := p.snapshotCipher(ctx, id)
	if err != nil {
		return nil, err
	}
	stored, err := p.primary.OpenSnapshot(ctx, id)
	if err != nil || c == nil {
		return stored, err
	}
	return NewSnapshot(stored, c), nil
}

// View implements drivers.Primary. It fails, because the replica's file is of no use to the caller.
func (p *Primary) View(context.Context, drivers.Range, func() error) error {
	return fmt.Errorf("an encrypted volume cannot be read from its file: %w", cairn.ErrNotSupported)
}

// TryView implements drivers.Primary.
func (p *Primary) TryView(drivers.Range, func() bool) bool { return false }

// Repair implements drivers.Primary. Read repairs what it finds damaged.
func (p *Primary) Repair(ctx context.Context, data []byte, offset int64) error {
	return p.Read(ctx, data, offset)
}

// Losses implements drivers.Primary.
func (p *Primary) Losses() uint64 { return p.primary.Losses() }

// WhyBlocked implements space.Primary.
func (p *Primary) WhyBlocked() error { return p.primary.WhyBlocked() }
