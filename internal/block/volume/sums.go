package volume

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
	"github.com/cairn-storage/cairn/internal/block/checksum"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

// A replica's checksums are another volume in its pool, which has the same snapshots. So the pool
// reverts and clones them as cheaply as the data.

const (
	sumsPrefix = metadataPrefix + "sums-"
	// sumsUnit is a size that all pools can allocate.
	sumsUnit = 4 << 20
	// minSumsHoleSearch covers both copies of one page. With blockfile.MinHoleSearch, a search for data
	// would read and cache the empty pages of 256 MiB for each block that it finds.
	minSumsHoleSearch = 260 << 10
)

func roundSums(size int64) int64 { return (size + sumsUnit - 1) / sumsUnit * sumsUnit }

// encryptionSpecs returns the extra specs that encrypt a replica, or nil.
func encryptionSpecs(specs map[string]string) map[string]string {
	const cipher, key = "zfs:encryption", "zfs:key_file"
	if specs[cipher] == "" || specs[cipher] == "off" {
		return nil
	}
	return map[string]string{cipher: specs[cipher], key: specs[key]}
}

// sumsSpec encrypts the sums like their replica, because they would confirm a guess of its data.
func sumsSpec(owner cairn.ReplicaID, volumeSize int64, specs map[string]string) drivers.CreateSpec {
	return drivers.CreateSpec{
		ID: sumsPrefix + owner, Epoch: metadataEpoch, Size: roundSums(checksum.FileSizeWithChanges(volumeSize)), Format: cairn.FormatBlock,
		Label: "checksums", Exclusive: true, Specs: encryptionSpecs(specs),
	}
}

// Sums implements mirror.SumStore.
type Sums struct{ *Store }

// OpenSums opens the replica's checksums. It returns cairn.ErrNotFound if there are none, or if they
// are incomplete or damaged. No snapshot may be in progress.
func (s *Store) OpenSums(ctx context.Context) (*Sums, error) {
	cfg := s.cfg
	cfg.Replica, cfg.Changed = sumsPrefix+cfg.Replica, func(cairn.SnapshotID) {}
	object, err := cfg.Pool.Stat(ctx, cfg.Replica)
	if errors.Is(err, cairn.ErrCorrupt) || err == nil && !object.Ready {
		err = cairn.ErrNotFound
	}
	if err != nil {
		return nil, fmt.Errorf("checksums: %w", err)
	}
	// A crash can leave the sums of a snapshot that was never taken.
	ids, err := s.Snapshots(ctx)
	for _, snapshot := range object.Snapshots {
		if err == nil && !slices.Contains(ids, snapshot.ID) {
			err = ignore(deleteSnapshotSums(ctx, cfg.Pool, s.cfg.Replica, snapshot.ID), cairn.ErrInUse, cairn.ErrNoSpace)
		}
	}
	if err != nil {
		return nil, err
	}
	store, err := OpenStore(ctx, cfg)
	if errors.Is(err, cairn.ErrCorrupt) {
		err = cairn.ErrNotFound
	}
	if err != nil {
		return nil, fmt.Errorf("checksums: %w", err)
	}
	store.MinHoleSearch = minSumsHoleSearch
	return &Sums{store}, nil
}

// CreateSums replaces the checksums that OpenSums has not found by an empty object, and opens it.
func (s *Store) CreateSums(ctx context.Context) (*Sums, error) {
	spec := sumsSpec(s.cfg.Replica, s.Size(), s.cfg.Specs)
	if err := DeleteObject(ctx, s.cfg.Pool, spec.ID); err != nil {
		return nil, fmt.Errorf("checksums: %w", err)
	}
	if _, err := s.cfg.Pool.Create(ctx, spec); err != nil {
		return nil, fmt.Errorf("checksums: %w", err)
	}
	return s.OpenSums(ctx)
}

// IsLost reports whether the open file is known to be truncated or deleted.
func (s *Sums) IsLost() bool { return isLost(s.File) }

func isLost(f blockfile.File) bool {
	if f.IsBlock {
		return false
	}
	// Since Linux 6.13, a query of the timestamps makes the next write update the inode.
	stat, err := f.Statx(unix.STATX_NLINK)
	return err == nil && stat.Nlink == 0 || errors.Is(f.CheckLength(), cairn.ErrCorrupt)
}

// Grow implements mirror.SumStore.
func (s *Sums) Grow(ctx context.Context, size int64) error { return s.Store.Grow(ctx, roundSums(size)) }

// DeleteSnapshot implements mirror.SumStore.
func (s *Sums) DeleteSnapshot(ctx context.Context, id cairn.SnapshotID) error {
	owner, _ := OwnerOf(s.cfg.Replica)
	return deleteSnapshotSums(ctx, s.cfg.Pool, owner, id)
}

// deleteSnapshotSums deletes the checksums of a replica's snapshot, if it has any.
func deleteSnapshotSums(ctx context.Context, pool drivers.Snapshotter, owner cairn.ReplicaID, id cairn.SnapshotID) error {
	if err := ignore(pool.DeleteSnapshot(ctx, sumsPrefix+owner, metadataEpoch, id), cairn.ErrNotFound, cairn.ErrCorrupt); err != nil {
		return fmt.Errorf("checksums: %w", err)
	}
	return nil
}

// isDamage reports whether a pool has found a file of a snapshot corrupt or missing.
func isDamage(err error) bool {
	return errors.Is(err, cairn.ErrCorrupt) || errors.Is(err, fs.ErrNotExist)
}

func ignore(err error, harmless ...error) error {
	if slices.ContainsFunc(harmless, func(target error) bool { return errors.Is(err, target) }) {
		return nil
	}
	return err
}

// DeleteObject deletes an object that OwnerOf recognizes, with its snapshots.
func DeleteObject(ctx context.Context, pool drivers.Pool, id cairn.ReplicaID) error {
	object, err := pool.Stat(ctx, id)
	if ignore(err, cairn.ErrCorrupt) != nil {
		return ignore(err, cairn.ErrNotFound)
	}
	if snapshotter, ok := pool.(drivers.Snapshotter); ok {
		for _, snapshot := range object.Snapshots {
			if err := snapshotter.DeleteSnapshot(ctx, id, metadataEpoch, snapshot.ID); err != nil {
				return err
			}
		}
	}
	return pool.Delete(ctx, id, metadataEpoch)
}

// statSnapshotSums returns the size of a replica's checksums, or 0 if a snapshot has none.
func statSnapshotSums(ctx context.Context, pool drivers.Pool, owner cairn.ReplicaID, id cairn.SnapshotID) (int64, error) {
	object, err := pool.Stat(ctx, sumsPrefix+owner)
	if !slices.ContainsFunc(object.Snapshots, func(s drivers.SnapshotObject) bool { return s.ID == id && s.Ready }) {
		return 0, ignore(err, cairn.ErrNotFound, cairn.ErrCorrupt)
	}
	return object.Size, err
}

func rewrite(ctx context.Context, pool drivers.Pool, owner cairn.ReplicaID, replace func() (hasSums bool, err error)) error {
	file, err := OpenMetadata(ctx, pool, owner)
	if err != nil {
		return err
	}
	return errors.Join(mirror.Rewrite(file, replace), file.Close())
}

// revertWithSums calls revertData for a replica that is closed, and then reverts its checksums.
func revertWithSums(ctx context.Context, pool drivers.Pool, owner cairn.ReplicaID, id cairn.SnapshotID, revertData func() error) error {
	return rewrite(ctx, pool, owner, func() (bool, error) {
		if err := revertData(); err != nil {
			return false, err
		}
		if err := deleteLog(ctx, pool, owner); err != nil {
			return false, err
		}
		reverter, canRevert := pool.(drivers.Reverter)
		if size, err := statSnapshotSums(ctx, pool, owner, id); size == 0 || err != nil || !canRevert {
			return false, err
		}
		err := reverter.Revert(ctx, sumsPrefix+owner, metadataEpoch, id)
		if err != nil && !isDamage(err) {
			// Do not wrap the error, whose sentinel may claim that nothing has changed.
			return false, fmt.Errorf("revert the checksums: %s", err.Error())
		}
		return err == nil, nil
	})
}

// cloneSums gives a new replica the checksums of a snapshot, if that has any.
func cloneSums(ctx context.Context, pool drivers.Pool, owner drivers.CreateSpec, source cairn.ReplicaID, id cairn.SnapshotID) error {
	cloner, canClone := pool.(drivers.Cloner)
	sourceSize, err := statSnapshotSums(ctx, pool, source, id)
	if sourceSize == 0 || err != nil || !canClone {
		return err
	}
	if err := checkLabel(ctx, pool, source, id); err != nil {
		return err
	}
	return rewrite(ctx, pool, owner.ID, func() (bool, error) {
		spec := sumsSpec(owner.ID, owner.Size, owner.Specs)
		spec.Size = max(spec.Size, sourceSize)
		if _, err := cloner.Clone(ctx, spec, sumsPrefix+source, id); isDamage(err) {
			return false, DeleteObject(ctx, pool, spec.ID) // The clone computes its own.
		} else if err != nil {
			return false, fmt.Errorf("clone the checksums: %w", err)
		}
		return true, nil
	})
}

// checkLabel rejects a snapshot whose layers return a later version. Its data and its sums would agree
// in a clone. Other damage to the sums only leaves the clone without them.
func checkLabel(ctx context.Context, pool drivers.Pool, owner cairn.ReplicaID, id cairn.SnapshotID) error {
	layers, ok := pool.(drivers.LayeredPool)
	if !ok {
		return nil
	}
	isMislabeled := false
	volume, err := layers.OpenVolumeSnapshot(ctx, sumsPrefix+owner, id)
	if err == nil {
		defer volume.Close()
		isMislabeled, err = checksum.IsMislabeled(ctx, blockfile.PoolSnapshot{VolumeReader: volume}, id)
	}
	switch {
	case isMislabeled:
		return fmt.Errorf("snapshot %s: is damaged on replica %s; if the source has another one, promote that, and clone again: %w", id, owner, cairn.ErrPrecondition)
	case err != nil && !isDamage(err):
		return fmt.Errorf("checksums: %w", err)
	}
	return nil
}
