package volume

import (
	"bytes"
	"context"
	"errors"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/checksum"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

const (
	verifySize = 1 << 20
	// extentWindow limits the length of a list of extents.
	extentWindow = 64 << 20
)

// MarkCloned calls mirror.MarkCloned for a replica that the pool has just cloned.
func MarkCloned(ctx context.Context, pool drivers.Pool, clone drivers.Object) error {
	return markClone(ctx, pool, clone, mirror.MarkCloned)
}

// MarkSeeded does the same with mirror.MarkSeeded.
func MarkSeeded(ctx context.Context, pool drivers.Pool, clone drivers.Object) error {
	return markClone(ctx, pool, clone, mirror.MarkSeeded)
}

func markClone(ctx context.Context, pool drivers.Pool, clone drivers.Object, mark func(mirror.File, int64) error) error {
	file, err := OpenMetadata(ctx, pool, clone.ID)
	if err != nil {
		return err
	}
	return errors.Join(mark(file, clone.Size), file.Close())
}

// VerifySnapshot reads all data of the replica's own copy of a snapshot, and checks its sums.
func (r *Replica) VerifySnapshot(ctx context.Context, id cairn.SnapshotID) error {
	snapshot, err := r.OpenSnapshot(ctx, id)
	if err != nil {
		return err
	}
	return errors.Join(readData(ctx, snapshot, snapshot.Size(), func([]byte, int64) error { return nil }), snapshot.Close())
}

// RepairClone replaces the damaged blocks that a closed clone in the same pool has inherited from a
// snapshot. If primary is not nil, it is the replica's, and fetches such blocks from the mirrors.
func (r *Replica) RepairClone(ctx context.Context, clone cairn.ReplicaID, id cairn.SnapshotID, primary *Primary) error {
	open := r.OpenSnapshot
	if primary != nil {
		open = primary.control.OpenSnapshot // The clone stores what the replicas store.
	}
	verified, err := open(ctx, id)
	if err != nil {
		return err
	}
	defer verified.Close()
	raw, err := r.store.OpenSnapshot(ctx, id)
	if err != nil {
		return err
	}
	defer raw.Close()
	store, err := OpenStore(ctx, Config{Pool: r.store.cfg.Pool, Replica: clone, Writers: r.store.cfg.Writers})
	if err != nil {
		return err
	}
	return errors.Join(repairClone(ctx, store, raw, verified), store.Close())
}

// repairClone replaces the damaged blocks that a clone has inherited from raw, the pool's copy of a
// snapshot, by those of verified. It changes no other block.
func repairClone(ctx context.Context, clone block.Device, raw, verified block.Reader) error {
	cloned, inherited := make([]byte, verifySize), make([]byte, checksum.BlockSize)
	if err := readData(ctx, verified, min(verified.Size(), clone.Size()), func(good []byte, offset int64) error {
		isReadable := clone.Read(ctx, cloned[:len(good)], offset) == nil
		for start := 0; start < len(good); start += checksum.BlockSize {
			end, at := min(start+checksum.BlockSize, len(good)), offset+int64(start)
			own := cloned[start:end]
			hasBlock := isReadable || clone.Read(ctx, own, at) == nil
			if hasBlock && bytes.Equal(own, good[start:end]) {
				continue
			}
			// After a recovery of the cluster, hosts may have written to a clone that counts as new.
			if hasBlock && raw.Read(ctx, inherited[:len(own)], at) == nil && !bytes.Equal(own, inherited[:len(own)]) {
				continue
			}
			if err := clone.Write(ctx, good[start:end], at); err != nil {
				return err
			}
		}
		return nil
	}); err != nil {
		return err
	}
	return clone.Flush(ctx)
}

// readData passes the data below size to visit, in pieces of up to verifySize.
func readData(ctx context.Context, from block.Reader, size int64, visit func(data []byte, offset int64) error) error {
	buf := make([]byte, verifySize)
	for start := int64(0); start < size && ctx.Err() == nil; start += extentWindow {
		extents, err := from.Extents(ctx, drivers.Range{Start: start, End: min(start+extentWindow, size)})
		if err != nil {
			return err
		}
		for _, r := range extents {
			for at := r.Start; at < r.End; at += verifySize {
				data := buf[:min(verifySize, r.End-at)]
				if err := from.Read(ctx, data, at); err != nil {
					return err
				}
				if err := visit(data, at); err != nil {
					return err
				}
			}
		}
	}
	return ctx.Err()
}
