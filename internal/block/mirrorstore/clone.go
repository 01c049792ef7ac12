package mirrorstore

import (
	"bytes"
	"context"
	"errors"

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

// Verify reads all data of a snapshot that verifies its reads.
func Verify(ctx context.Context, snapshot block.Reader) error {
	return readData(ctx, snapshot, snapshot.Size(), func([]byte, int64) error { return nil })
}

// RepairClone replaces the damaged blocks that a clone has inherited from raw, the pool's copy of a
// snapshot, by those of verified. It changes no other block.
func RepairClone(ctx context.Context, clone block.Device, raw, verified block.Reader) error {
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
