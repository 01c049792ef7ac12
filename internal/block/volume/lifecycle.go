package volume

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/crypt"
)

// Layout says which side objects a replica has in its pool.
type Layout int

// The layouts.
const (
	// Plain has no side objects. The replica of a directory tree is plain too.
	Plain Layout = iota
	// Mirrored is a replica of a synchronous volume.
	Mirrored
	// Leftover may still have the side objects of a synchronous volume, which describe older data.
	Leftover
)

// Ref names a replica in its pool.
type Ref struct {
	Pool   drivers.Pool
	ID     cairn.ReplicaID
	Epoch  uint64
	Layout Layout
}

var errNotSupported = fmt.Errorf("the pool does not support this operation: %w", cairn.ErrNotSupported)

// Recreate replaces a closed replica by an empty one of a synchronous volume, and opens it for a
// writer that precedes its first primary. cipher is nil unless the volume is encrypted.
func Recreate(ctx context.Context, cfg Config, spec drivers.CreateSpec, cipher *crypt.Cipher) (Writer, error) {
	if err := DeleteData(ctx, Ref{Pool: cfg.Pool, ID: spec.ID, Epoch: spec.Epoch}); err != nil {
		return nil, err
	}
	if err := ResetMetadata(ctx, cfg.Pool, spec.ID); err != nil {
		return nil, err
	}
	if _, err := cfg.Pool.Create(ctx, spec); err != nil {
		return nil, err
	}
	store, err := OpenStore(ctx, cfg)
	if err != nil {
		return nil, err
	}
	if cipher == nil {
		return store, nil
	}
	return encryptedWriter{crypt.NewDevice(store, cipher), store}, nil
}

type encryptedWriter struct {
	*crypt.Device
	io.Closer
}

// Clone creates the replica that spec describes from a snapshot in the same pool. The caller has just
// reset the metadata of a mirrored one. Its checksums come first, so that no clone exists without them.
func Clone(ctx context.Context, pool drivers.Pool, layout Layout, spec drivers.CreateSpec, source cairn.ReplicaID, id cairn.SnapshotID) (object drivers.Object, err error) {
	cloner, ok := pool.(drivers.Cloner)
	if !ok {
		return object, errNotSupported
	}
	if layout == Mirrored {
		if err := cloneSums(ctx, pool, spec, source, id); err != nil {
			return object, err
		}
	}
	if object, err = cloner.Clone(ctx, spec, source, id); !errors.Is(err, cairn.ErrDataLoss) || spec.Format != cairn.FormatBlock {
		return object, err
	}
	// A failed extension has left the source larger than its volume. The export hides the excess.
	origin, err := pool.Stat(ctx, source)
	if err != nil {
		return object, err
	}
	spec.Size = max(spec.Size, origin.Size)
	return cloner.Clone(ctx, spec, source, id)
}

// Revert returns a closed replica to a snapshot. If isEqual is set, the data certainly equals the
// snapshot already, and only the side objects change.
func Revert(ctx context.Context, r Ref, id cairn.SnapshotID, isEqual bool) error {
	reverter, ok := r.Pool.(drivers.Reverter)
	if !ok {
		return errNotSupported
	}
	revertData := func() error {
		if isEqual {
			return nil
		}
		return reverter.Revert(ctx, r.ID, r.Epoch, id)
	}
	if r.Layout != Mirrored {
		return revertData()
	}
	return revertWithSums(ctx, r.Pool, r.ID, id, revertData)
}

// DeleteSnapshot deletes a snapshot with its checksums. An open replica must have released it.
func DeleteSnapshot(ctx context.Context, r Ref, id cairn.SnapshotID) error {
	snapshotter, ok := r.Pool.(drivers.Snapshotter)
	if !ok {
		return errNotSupported
	}
	if r.Layout != Plain {
		if err := deleteSnapshotSums(ctx, snapshotter, r.ID, id); err != nil {
			return err
		}
	}
	return snapshotter.DeleteSnapshot(ctx, r.ID, r.Epoch, id)
}

// Delete deletes a closed replica that has no snapshots. Its side objects go first, so that no log is
// ever applied to a later replica with its ID.
func Delete(ctx context.Context, r Ref) error {
	if r.Layout != Plain {
		if err := DeleteMetadata(ctx, r.Pool, r.ID); err != nil {
			return err
		}
	}
	return DeleteData(ctx, r)
}

// DeleteData is like Delete, but retains the metadata that has been reset for a new replica.
func DeleteData(ctx context.Context, r Ref) error { return r.Pool.Delete(ctx, r.ID, r.Epoch) }
