package block_test

import (
	"context"
	"crypto/sha512"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/crypt"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

func newCipher(t *testing.T) *crypt.Cipher {
	key := sha512.Sum512([]byte(t.Name()))
	c, err := crypt.NewCipher(key[:])
	must(t, err)
	return c
}

// cachedDevice borrows the fast path of reads, which only a primary has, from the disk.
type cachedDevice struct {
	*crypt.Device
	disk   *faultyDisk
	cipher *crypt.Cipher
}

func (d cachedDevice) TryRead(p []byte, offset int64) bool {
	if offset%sectorSize != 0 || len(p)%sectorSize != 0 || !d.disk.TryRead(p, offset) {
		return false
	}
	d.cipher.Decrypt(p, offset)
	return true
}

func encryptedFileStack(t *testing.T) *stack {
	s, c := fileStack(t, createFile(t, oddSize)), newCipher(t)
	s.Device, s.plain = cachedDevice{crypt.NewDevice(s.Device, c), s.disks[0], c}, nil
	s.decode = func(disk block.Reader) block.Reader { return crypt.NewReader(disk, c) }
	return s
}

// inlinePrimary writes as the NBD server does, by the fast path where it can.
type inlinePrimary struct{ *crypt.Primary }

func (p inlinePrimary) Write(ctx context.Context, data []byte, offset int64) error {
	if pending := p.TryWrite(data, offset); pending != nil {
		return pending.Wait(ctx)
	}
	return p.Primary.Write(ctx, data, offset)
}

func encryptedStack(t *testing.T) *stack {
	s, c := mirroredStack(t, openDir(t), openDir(t)), newCipher(t)
	resume, snapshot := s.resume, s.snapshot
	var below *mirror.Primary
	encrypt := func() {
		below = s.Device.(*mirror.Primary)
		s.Device = inlinePrimary{crypt.NewPrimary(below, c, nil)}
	}
	encrypt()
	s.decode = func(disk block.Reader) block.Reader { return crypt.NewReader(disk, c) }
	s.resume = func(r drivers.Range) { resume(r); encrypt() }
	s.snapshot = func(id cairn.SnapshotID) []block.Snapshot {
		s.Device = below
		copies := snapshot(id)
		for i, stored := range copies {
			copies[i] = crypt.NewSnapshot(stored, c)
		}
		encrypt()
		served, err := s.Device.(inlinePrimary).OpenSnapshot(t.Context(), id)
		must(t, err)
		if _, ok := served.(mirror.ChangeRecord); !ok {
			t.Error("the snapshot has no record of changes")
		}
		return append(copies, served)
	}
	return s
}
