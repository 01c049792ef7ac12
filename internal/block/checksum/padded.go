package checksum

import (
	"context"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// ExpectSize gives the size of a snapshot whose sums do not record it. It follows any LoadSnapshot, and
// precedes all reads. The size may be too large.
func (r *Reader) ExpectSize(size int64) {
	switch t := r.table.Load(); {
	case r.Size() >= size:
	case t == nil:
		r.data = padded{r.data, size}
	case t.size == 0 && t.file.Size() >= r.FileSize(size):
		r.data = padded{r.data, size}
		t.data = r.data
	}
}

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
