package volumefs

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/crypt"
)

// overlay makes a snapshot writable, so that XFS can replay its log. The changed blocks go to a
// temporary file. Its key exists only in memory, because the share may be encrypted. Requests must
// be aligned to blockSize.
type overlay struct {
	block.Snapshot
	file   *os.File
	cipher *crypt.Cipher

	mu      sync.RWMutex
	changed map[int64]int64 // from a block's offset in the snapshot to its offset in file
}

// newOverlay takes ownership of the snapshot.
func newOverlay(snapshot block.Snapshot, dir string) (*overlay, error) {
	key := make([]byte, crypt.KeySize)
	rand.Read(key)
	cipher, err := crypt.NewCipher(key)
	if err != nil {
		return nil, errors.Join(err, snapshot.Close())
	}
	file, err := os.CreateTemp(dir, "overlay-")
	if err != nil {
		return nil, errors.Join(err, snapshot.Close())
	}
	o := &overlay{Snapshot: snapshot, file: file, cipher: cipher, changed: make(map[int64]int64)}
	if err := os.Remove(file.Name()); err != nil {
		return nil, errors.Join(err, o.Close())
	}
	return o, nil
}

func (o *overlay) Read(ctx context.Context, p []byte, offset int64) error {
	if err := o.Snapshot.Read(ctx, p, offset); err != nil {
		return err
	}
	o.mu.RLock()
	defer o.mu.RUnlock()
	for i := 0; i < len(p); i += blockSize {
		if at, isChanged := o.changed[offset+int64(i)]; isChanged {
			if _, err := o.file.ReadAt(p[i:i+blockSize], at); err != nil {
				return err
			}
			o.cipher.Decrypt(p[i:i+blockSize], at)
		}
	}
	return nil
}

func (o *overlay) Write(_ context.Context, p []byte, offset int64) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	encrypted := make([]byte, blockSize)
	for i := 0; i < len(p); i += blockSize {
		at, isChanged := o.changed[offset+int64(i)]
		if !isChanged {
			at = int64(len(o.changed)) * blockSize
		}
		o.cipher.Encrypt(encrypted, p[i:i+blockSize], at)
		if _, err := o.file.WriteAt(encrypted, at); err != nil {
			return err
		}
		o.changed[offset+int64(i)] = at
	}
	return nil
}

// Zero is never called, because a snapshot is mounted read-only and without discards.
func (o *overlay) Zero(context.Context, drivers.Range, bool) error {
	return fmt.Errorf("zero a range of a snapshot: %w", cairn.ErrNotSupported)
}

func (o *overlay) Extents(_ context.Context, r drivers.Range) ([]drivers.Range, error) {
	return []drivers.Range{r}, nil
}

func (o *overlay) Flush(context.Context) error { return nil }

func (o *overlay) Close() error { return errors.Join(o.file.Close(), o.Snapshot.Close()) }
