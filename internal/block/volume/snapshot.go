package volume

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

// OpenSnapshot opens a snapshot of a volume in a pool. With the primary of a synchronous volume, the
// reader returns what hosts would read, verifies it, and implements mirror.ChangeRecord. With nil,
// it returns what the pool stores.
func OpenSnapshot(ctx context.Context, pool drivers.Pool, object drivers.Object, id cairn.SnapshotID, primary *Primary) (drivers.VolumeReader, error) {
	if primary != nil {
		snapshot, err := primary.OpenSnapshot(ctx, id)
		if err != nil {
			return nil, err
		}
		return recordedReader{reader{ctx, snapshot}, snapshot.(mirror.ChangeRecord)}, nil
	}
	if layers, ok := pool.(drivers.LayeredPool); ok {
		return layers.OpenVolumeSnapshot(ctx, object.ID, id)
	}
	device, err := openSnapshotDevice(ctx, pool, object, id)
	if err != nil {
		return nil, err
	}
	mapper, canMap := pool.(snapshotMapper)
	if !canMap {
		return reader{ctx, device}, nil
	}
	switch data, err := mapper.MapSnapshot(ctx, object.ID, id); {
	case errors.Is(err, cairn.ErrNotSupported):
		return reader{ctx, device}, nil
	case err != nil:
		return nil, errors.Join(fmt.Errorf("map its data: %w", err), device.Close())
	default:
		return mappedReader{reader{ctx, device}, block.Union(data)}, nil
	}
}

func openLayeredSnapshot(ctx context.Context, pool drivers.LayeredPool, replica cairn.ReplicaID, id cairn.SnapshotID) (block.Snapshot, error) {
	snapshot, err := pool.OpenVolumeSnapshot(ctx, replica, id)
	return blockfile.PoolSnapshot{VolumeReader: snapshot}, err
}

// snapshotDevice is a snapshot that has a path.
type snapshotDevice struct {
	*blockfile.Device
	release func() error
}

func openSnapshotDevice(ctx context.Context, pool drivers.Pool, object drivers.Object, id cairn.SnapshotID) (_ *snapshotDevice, err error) {
	i := slices.IndexFunc(object.Snapshots, func(o drivers.SnapshotObject) bool { return o.ID == id && o.Ready })
	if i < 0 {
		return nil, cairn.ErrNotFound
	}
	s := &snapshotDevice{release: func() error { return nil }}
	if opener, ok := pool.(drivers.SnapshotOpener); ok {
		if err := opener.OpenSnapshot(ctx, object.ID, id); err != nil {
			return nil, err
		}
		s.release = func() error { return opener.CloseSnapshot(context.WithoutCancel(ctx), object.ID, id) }
	}
	if s.Device, err = blockfile.OpenDevice(object.Snapshots[i].Root, true); err != nil {
		return nil, errors.Join(err, s.release())
	}
	return s, nil
}

func (s *snapshotDevice) Close() error { return errors.Join(s.File.Close(), s.release()) }

// NewReader presents a snapshot as a drivers.VolumeReader.
func NewReader(ctx context.Context, snapshot block.Snapshot) drivers.VolumeReader {
	return reader{ctx, snapshot}
}

type reader struct {
	ctx context.Context
	block.Snapshot
}

func (v reader) ReadAt(p []byte, offset int64) (int, error) {
	n := int(min(int64(len(p)), v.Size()-offset))
	if n <= 0 {
		return 0, io.EOF
	}
	switch err := v.Read(v.ctx, p[:n], offset); {
	case err != nil:
		return 0, err
	case n < len(p):
		return n, io.EOF
	}
	return n, nil
}

func (v reader) DataRanges(r drivers.Range) ([]drivers.Range, error) { return v.Extents(v.ctx, r) }

// recordedReader lets a backup read only what has changed.
type recordedReader struct {
	reader
	mirror.ChangeRecord
}

func (v recordedReader) DataRanges(r drivers.Range) ([]drivers.Range, error) {
	data, err := v.reader.DataRanges(r)
	if err != nil || block.Ranges(data).Total() < r.Len() {
		return data, err
	}
	return v.Written(v.ctx, r)
}

// snapshotMapper is implemented by pools that know the holes which their devices hide.
type snapshotMapper interface {
	MapSnapshot(ctx context.Context, id cairn.ReplicaID, snapshot cairn.SnapshotID) ([]drivers.Range, error)
}

// mappedReader is a device whose holes are known.
type mappedReader struct {
	reader
	data block.Ranges
}

func (v mappedReader) DataRanges(r drivers.Range) ([]drivers.Range, error) {
	return v.data.Within(r), nil
}
