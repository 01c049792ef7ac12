package volume

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
	"github.com/cairn-storage/cairn/internal/block/checksum"
	"github.com/cairn-storage/cairn/internal/block/crypt"
)

// Decrypt writes the plaintext of a closed replica to an empty file, with holes for its zeros. The
// caller has replayed the replica's log. Decrypt verifies no checksums.
func Decrypt(ctx context.Context, pool drivers.Pool, object drivers.Object, record KeyRecord, cipher *crypt.Cipher, to *os.File) (err error) {
	stored, err := ReadPlain(object.Root)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stored.Close()) }()
	if stored.Size() < object.Size {
		return fmt.Errorf("%s: has %d of %d bytes: %w", object.Root, stored.Size(), object.Size, cairn.ErrCorrupt)
	}
	if err := to.Truncate(object.Size); err != nil {
		return err
	}
	plain := crypt.NewReader(stored, cipher)
	if record.Base != "" && !record.IsComplete {
		base, err := OpenSnapshot(ctx, pool, object, record.Base, nil)
		if err != nil {
			return fmt.Errorf("is partly encrypted, and cannot be read without snapshot %s: %w", record.Base, err)
		}
		defer base.Close()
		plain = crypt.NewConvertingReader(stored, blockfile.PoolSnapshot{VolumeReader: base}, cipher)
	}
	return readData(ctx, plain, object.Size, func(data []byte, offset int64) error {
		var nonzero block.Ranges
		for r := range (block.Ranges{{End: int64(len(data))}}).Pieces(checksum.BlockSize) {
			if slices.ContainsFunc(data[r.Start:r.End], func(b byte) bool { return b != 0 }) {
				nonzero = block.AppendRange(nonzero, r)
			}
		}
		for _, r := range nonzero {
			if _, err := to.WriteAt(data[r.Start:r.End], offset+r.Start); err != nil {
				return err
			}
		}
		return nil
	})
}
