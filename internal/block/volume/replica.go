package volume

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/internal/block/space"
)

// ReplicaConfig configures a Replica.
type ReplicaConfig struct {
	Store Config // without Retry
	// Mirror lacks the replica's files and their identities, which OpenReplica adds.
	Mirror mirror.Config
	// Reserve is nil if the pool has none. A change that finds the pool full may use its ballast
	// while MayUseBallast returns true.
	Reserve        *space.Reserve
	ReserveTimeout time.Duration
	MayUseBallast  func() bool
	// OnFull is called repeatedly while hosts cannot write new data.
	OnFull func()
}

// Replica is an open replica of a synchronous volume: its data and its side objects. Only one
// goroutine at a time may call CreateChecksums, CreateLog, HasLostFile and CloseFiles.
type Replica struct {
	*mirror.Replica
	store    *Store
	metadata Metadata
	sums     *Sums          // nil while the replica has none
	log      *Log           // the same
	reserve  *space.Reserve // nil if the pool has none
	onFull   func()

	recording sync.Mutex // orders the writes of keyRecord
	keyRecord atomic.Pointer[KeyRecord]
}

// OpenReplica opens a replica that is ready and writable, and recovers it from its write log.
func OpenReplica(ctx context.Context, cfg ReplicaConfig) (_ *Replica, err error) {
	r := &Replica{onFull: cfg.OnFull}
	if r.metadata, err = OpenMetadata(ctx, cfg.Store.Pool, cfg.Store.Replica); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, r.CloseFiles())
		}
	}()
	if err := r.openReserve(ctx, cfg); err != nil {
		return nil, err
	}
	if err := r.loadKeyRecord(); err != nil {
		return nil, err
	}
	cfg.Store.Retry = r.metadata.Retry
	if r.store, err = OpenStore(ctx, cfg.Store); err != nil {
		return nil, err
	}
	if r.sums, err = r.store.OpenSums(ctx); ignore(err, cairn.ErrNotFound) != nil {
		return nil, err
	}
	if r.log, err = r.store.OpenLog(ctx); ignore(err, cairn.ErrNotFound) != nil {
		return nil, err
	}
	if r.Replica, err = r.openMirror(cfg.Mirror); err != nil {
		return nil, err
	}
	return r, nil
}

func (r *Replica) openReserve(ctx context.Context, cfg ReplicaConfig) error {
	if cfg.Reserve == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, cfg.ReserveTimeout)
	defer cancel()
	if err := cfg.Reserve.Open(ctx); err != nil {
		return err
	}
	r.reserve = cfg.Reserve
	r.metadata.Retry = func(change func() error) error { return cfg.Reserve.RetryIfFull(change, cfg.MayUseBallast) }
	return nil
}

func (r *Replica) openMirror(cfg mirror.Config) (_ *mirror.Replica, err error) {
	cfg.Store, cfg.Metadata, cfg.IsEncrypted = r.store, r.metadata, encryptionSpecs(r.store.cfg.Specs) != nil
	if r.sums != nil {
		cfg.Sums = r.sums
	}
	if r.log != nil {
		cfg.Log = r.log
	}
	if cfg.Cache, err = r.store.File.CacheID(); err != nil {
		return nil, err
	}
	if cfg.File, err = r.store.File.FileID(); err != nil {
		return nil, err
	}
	return mirror.Open(cfg)
}

// CreateChecksums gives the replica checksums, unless it has them.
func (r *Replica) CreateChecksums(ctx context.Context) (err error) {
	if r.sums == nil {
		if r.sums, err = r.store.CreateSums(ctx); err != nil {
			return err
		}
	}
	return r.EnableChecksums(ctx, r.sums)
}

// CreateLog gives a replica with checksums a record of changes and a write log, unless it has them.
func (r *Replica) CreateLog(ctx context.Context) (err error) {
	if err := r.RecordChanges(ctx); err != nil {
		return fmt.Errorf("create the record of changes: %w", err)
	}
	if r.log == nil {
		r.log, err = r.store.CreateLog(ctx)
	}
	if err == nil {
		err = r.StartLog(ctx, r.log)
	}
	if err != nil {
		return fmt.Errorf("start the write log: %w", err)
	}
	return nil
}

// HasLostFile reports whether a side object is known to be truncated or deleted. Opening the replica
// again replaces it.
func (r *Replica) HasLostFile() bool {
	return r.metadata.IsLost() || r.sums != nil && r.sums.IsLost() || r.log != nil && r.log.IsLost()
}

// StoredSize returns the size to which the replica's data is known to have grown.
func (r *Replica) StoredSize() int64 { return r.store.Size() }

// StoredSnapshots lists the complete snapshots in the replica's pool.
func (r *Replica) StoredSnapshots(ctx context.Context) ([]cairn.SnapshotID, error) {
	return r.store.Snapshots(ctx)
}

// CheckMaxSize returns cairn.ErrNotSupported if the replica can never grow to a size.
func (r *Replica) CheckMaxSize(size int64) error { return r.store.CheckMaxSize(size) }

// RawFiles returns the open objects, so that tests can damage them.
func (r *Replica) RawFiles() Files { return Files{r.store, r.metadata, r.sums} }

// Files are the objects of an open replica.
type Files struct {
	Data     *Store
	Metadata Metadata
	Sums     *Sums
}

// CloseFiles releases the replica's objects. Close must have succeeded.
func (r *Replica) CloseFiles() (err error) {
	if r.sums != nil {
		err = r.sums.Close()
	}
	if r.log != nil {
		err = errors.Join(err, r.log.Close())
	}
	if r.store != nil {
		err = errors.Join(err, r.store.Close())
	}
	if err = errors.Join(err, r.metadata.Close()); r.reserve != nil {
		err = errors.Join(err, r.reserve.Close())
	}
	return err
}
