package volume

import (
	"context"
	"errors"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// fromPrimary returns a primary as a device. Cairn's own is one already. That of another program has
// only the methods of drivers.Primary, and is read through its local replica.
func fromPrimary(primary drivers.Primary, replica block.Reader) block.Device {
	if device, ok := primary.(block.Device); ok {
		return device
	}
	return foreignPrimary{primary, replica}
}

type foreignPrimary struct {
	drivers.Primary
	replica block.Reader
}

func (f foreignPrimary) Size() int64 { return f.replica.Size() }

func (f foreignPrimary) Read(ctx context.Context, p []byte, offset int64) error {
	var readErr error
	err := f.View(ctx, drivers.Range{Start: offset, End: offset + int64(len(p))}, func() error {
		readErr = f.replica.Read(ctx, p, offset)
		return nil
	})
	if err != nil || readErr == nil {
		return err
	}
	if err := f.Repair(ctx, p, offset); err != nil {
		return errors.Join(readErr, err)
	}
	return nil
}

func (f foreignPrimary) Extents(ctx context.Context, r drivers.Range) (data []drivers.Range, err error) {
	err = f.View(ctx, r, func() error {
		data, err = f.replica.Extents(ctx, r)
		return err
	})
	return data, err
}
