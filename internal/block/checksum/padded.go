package checksum

import (
	"context"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// padded extends a truncated snapshot with a hole, so that the sums reveal the missing data.
type padded struct {
	data block.Reader
	size int64
}

func (p padded) Size() int64 { return p.size }

func (p padded) Read(ctx context.Context, b []byte, offset int64) error {
	return ReadPadded(ctx, p.data, b, offset)
}

func (p padded) Extents(ctx context.Context, r drivers.Range) ([]drivers.Range, error) {
	if r.End = min(r.End, p.data.Size()); r.Start >= r.End {
		return nil, nil
	}
	return p.data.Extents(ctx, r)
}
