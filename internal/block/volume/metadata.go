package volume

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

// A replica's metadata is a small volume of its own in the same pool. It is therefore outside the
// replica's snapshots, shares the fate of its disk, and needs no support from the driver.

const (
	metadataPrefix = "mirror-"
	// metadataEpoch is constant, because only the replica's actor creates and deletes the object.
	metadataEpoch = 1
)

// OwnerOf returns the replica whose metadata, checksums or log an object holds. For any other object, it
// returns that object and false.
func OwnerOf(object cairn.ReplicaID) (owner cairn.ReplicaID, ok bool) {
	for _, prefix := range []string{sumsPrefix, logPrefix, metadataPrefix} {
		if id, ok := strings.CutPrefix(string(object), prefix); ok {
			return cairn.ReplicaID(id), true
		}
	}
	return object, false
}

// Metadata is the open metadata of a replica. It implements mirror.File.
type Metadata struct {
	blockfile.File
	Retry Retry
}

// WriteAt implements mirror.File.
func (m Metadata) WriteAt(p []byte, offset int64) (n int, err error) {
	err = m.Retry.run(func() (err error) {
		n, err = m.File.WriteAt(p, offset)
		return err
	})
	return n, err
}

// Sync implements mirror.File.
func (m Metadata) Sync() error { return m.SyncData() }

// IsLost reports whether the open file is known to be truncated or deleted.
func (m Metadata) IsLost() bool { return isLost(m.File) }

// OpenMetadata opens a replica's metadata. If there is none, or its file is lost, it creates one that
// is all zeros.
func OpenMetadata(ctx context.Context, pool drivers.Pool, owner cairn.ReplicaID) (Metadata, error) {
	spec := drivers.CreateSpec{
		ID: metadataPrefix + owner, Epoch: metadataEpoch, Size: mirror.MetadataSize, Format: cairn.FormatBlock, Label: "replication-metadata",
	}
	object, err := pool.Create(ctx, spec)
	// Check again, because the error may concern a tool's output. The pool deletes only an object whose
	// ownership mark is intact.
	isDamaged := errors.Is(err, cairn.ErrCorrupt) && errors.Is(CheckMetadata(ctx, pool, owner), cairn.ErrCorrupt)
	if isDamaged && pool.Delete(ctx, spec.ID, spec.Epoch) == nil {
		object, err = pool.Create(ctx, spec)
	}
	if err != nil {
		return Metadata{}, fmt.Errorf("metadata: %w", err)
	}
	file, err := blockfile.Open(object.Root, false)
	return Metadata{File: file}, err
}

func openExistingMetadata(ctx context.Context, pool drivers.Pool, owner cairn.ReplicaID) (Metadata, error) {
	object, err := statIntact(ctx, pool, metadataPrefix+owner)
	if err != nil {
		return Metadata{}, fmt.Errorf("metadata: %w", err)
	}
	file, err := blockfile.Open(object.Root, false)
	return Metadata{File: file}, err
}

// CheckMetadata returns an error if the pool finds a replica's metadata damaged or foreign. It does
// not open it, because a device admits only one writer.
func CheckMetadata(ctx context.Context, pool drivers.Pool, owner cairn.ReplicaID) error {
	if _, err := pool.Stat(ctx, metadataPrefix+owner); ignore(err, cairn.ErrNotFound) != nil {
		return fmt.Errorf("metadata: %w", err)
	}
	return nil
}

// ReadHistory returns the history and the volume of a replica that is not open. Both are zero if it
// has no metadata.
func ReadHistory(ctx context.Context, pool drivers.Pool, owner drivers.Object) (cairn.ReplicaHistory, cairn.ShareID, error) {
	file, err := readMetadata(ctx, pool, owner.ID)
	if err != nil {
		return cairn.ReplicaHistory{}, "", ignore(err, errNoMetadata)
	}
	defer file.Close()
	return mirror.ReadHistory(file, owner.Size)
}

// DeleteMetadata deletes a replica's metadata, checksums and log, if it has any. Checksums that a linked
// clone depends on stay, but no metadata makes them certain.
func DeleteMetadata(ctx context.Context, pool drivers.Pool, owner cairn.ReplicaID) error {
	if err := ignore(DeleteObject(ctx, pool, sumsPrefix+owner), cairn.ErrInUse); err != nil {
		return fmt.Errorf("checksums: %w", err)
	}
	if err := deleteLog(ctx, pool, owner); err != nil {
		return err
	}
	return pool.Delete(ctx, metadataPrefix+owner, metadataEpoch)
}

// ResetMetadata replaces the metadata of a replica that is about to be created.
func ResetMetadata(ctx context.Context, pool drivers.Pool, owner cairn.ReplicaID) error {
	if err := DeleteMetadata(ctx, pool, owner); err != nil {
		return err
	}
	file, err := OpenMetadata(ctx, pool, owner)
	if err != nil {
		return err
	}
	return errors.Join(mirror.Format(file), file.Close())
}
