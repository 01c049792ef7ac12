package volume

import (
	"context"
	"errors"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/internal/block/writelog"
)

// A replica's write log is another volume in its pool. It has the replica's data, so it is encrypted alike.

const logPrefix = metadataPrefix + "log-"

// Log implements writelog.File.
type Log struct{ *Store }

// OpenLog opens the replica's write log. It returns cairn.ErrNotFound if there is none, or if the pool
// finds it incomplete or damaged.
func (s *Store) OpenLog(ctx context.Context) (*Log, error) { return openLog(ctx, s.cfg) }

func openLog(ctx context.Context, cfg Config) (*Log, error) {
	cfg.Replica = logPrefix + cfg.Replica
	object, err := statIntact(ctx, cfg.Pool, cfg.Replica)
	store := &Store{cfg: cfg}
	if err == nil {
		store.Device, err = openDevice(object.Root)
	}
	if err != nil {
		return nil, fmt.Errorf("write log: %w", err)
	}
	return &Log{store}, nil
}

// statIntact returns cairn.ErrNotFound also for an object that is incomplete or damaged.
func statIntact(ctx context.Context, pool drivers.Pool, id cairn.ReplicaID) (drivers.Object, error) {
	object, err := pool.Stat(ctx, id)
	if errors.Is(err, cairn.ErrCorrupt) || err == nil && !object.Ready {
		err = cairn.ErrNotFound
	}
	return object, err
}

// CreateLog replaces the log that OpenLog has not found by an empty object, and opens it.
func (s *Store) CreateLog(ctx context.Context) (*Log, error) {
	if err := deleteLog(ctx, s.cfg.Pool, s.cfg.Replica); err != nil {
		return nil, err
	}
	if _, err := s.cfg.Pool.Create(ctx, drivers.CreateSpec{
		ID: logPrefix + s.cfg.Replica, Epoch: metadataEpoch, Size: writelog.FileSize, Format: cairn.FormatBlock,
		Label: "write-log", Specs: encryptionSpecs(s.cfg.Specs),
	}); err != nil {
		return nil, fmt.Errorf("write log: %w", err)
	}
	return s.OpenLog(ctx)
}

// Flush implements block.Device. It succeeds for a deleted file, because an error would keep the owner from
// applying the records that only this descriptor can still read.
func (l *Log) Flush(ctx context.Context) error {
	if l.cfg.LostLog != nil && l.IsLost() {
		l.cfg.LostLog()
	}
	return l.Store.Flush(ctx)
}

// IsLost reports whether the open file is known to be truncated or deleted.
func (l *Log) IsLost() bool { return isLost(l.File) }

// HasLog reports whether a replica has a write log, which may be open.
func HasLog(ctx context.Context, pool drivers.Pool, owner cairn.ReplicaID) (bool, error) {
	_, err := pool.Stat(ctx, logPrefix+owner)
	return err == nil, ignore(err, cairn.ErrNotFound)
}

func deleteLog(ctx context.Context, pool drivers.Pool, owner cairn.ReplicaID) error {
	if err := DeleteObject(ctx, pool, logPrefix+owner); err != nil {
		return fmt.Errorf("write log: %w", err)
	}
	return nil
}

// ErrLogRemains means that the data is complete, but the pool has not deleted the empty log.
var ErrLogRemains = errors.New("the data is complete, but the pool cannot delete the empty log")

// ReplayLog makes the data of a closed replica complete by itself, and deletes its log unless that is kept.
// Without force, it changes nothing if the log is damaged or missing, and returns mirror.ErrLogDamaged.
func ReplayLog(ctx context.Context, pool Pool, owner cairn.ReplicaID, opts mirror.ReplayOptions) (none mirror.Replayed, err error) {
	cfg := Config{Pool: pool, Replica: owner, Writers: make(chan struct{}, 1)}
	log, err := openLog(ctx, cfg)
	if errors.Is(err, cairn.ErrNotFound) {
		return replay(ctx, cfg, nil, opts)
	} else if err != nil {
		return none, err
	}
	result, err := replay(ctx, cfg, log, opts)
	if err := errors.Join(err, log.Close()); err != nil || result.IsLogKept {
		return result, err
	}
	if err := deleteLog(ctx, pool, owner); err != nil {
		return result, fmt.Errorf("%w: %w", ErrLogRemains, err)
	}
	return result, nil
}

func replay(ctx context.Context, cfg Config, log writelog.File, opts mirror.ReplayOptions) (none mirror.Replayed, err error) {
	// A pool that rejects all changes of its objects can still serve them.
	metadata, err := openExistingMetadata(ctx, cfg.Pool, cfg.Replica)
	if errors.Is(err, cairn.ErrNotFound) {
		if log == nil {
			return none, nil
		}
		metadata, err = OpenMetadata(ctx, cfg.Pool, cfg.Replica)
	}
	if err != nil {
		return none, err
	}
	defer func() { err = errors.Join(err, metadata.Close()) }()
	usesLog, err := mirror.UsesLog(metadata)
	if err != nil {
		return none, err
	}
	if log == nil || !usesLog { // An exporter may have the data open by now, and a device admits only one writer.
		return mirror.ReplayLog(ctx, metadata, nil, nil, opts)
	}
	object, err := cfg.Pool.Stat(ctx, cfg.Replica)
	if err != nil {
		return none, err
	}
	// A former mirror is sealed even if its replay has failed.
	if sealer, ok := cfg.Pool.(drivers.Sealer); ok && object.Sealed {
		defer func() { err = errors.Join(err, sealer.Seal(ctx, object.ID, object.Epoch)) }()
		if err := sealer.Unseal(ctx, object.ID, object.Epoch); err != nil {
			return none, err
		}
	}
	store, err := OpenStore(ctx, cfg)
	if err != nil {
		return none, err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	return mirror.ReplayLog(ctx, metadata, log, store, opts)
}
