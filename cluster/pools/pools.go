// Package pools manages the pools of one node: it opens them, waits for missing disks, replaces
// lost ones, probes the others, measures free space, and describes each pool to the cluster.
//
// It depends on no particular driver, actor or RPC.
package pools

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Config describes one pool.
type Config struct {
	Name, Driver string
	Path         string // the pool's directory; "" if the driver has none
	// IsAdded means that a command added the pool. The pool then exists already, and never prevents
	// a start, because only a running server can remove it.
	IsAdded bool
	// Mount, if not nil, precedes Open until it has succeeded once. After that, a disk is unmounted
	// only because the operator wants to repair or remove it.
	Mount func(context.Context) error
	// Replaced, if not nil, is called when Replace has created the pool on a new disk.
	Replaced func()
	// Logger, if not nil, receives the failures that leave the pool available.
	Logger *slog.Logger
	// Open opens the driver. If used is true, the pool has existed before, and Open must not create
	// it.
	Open func(ctx context.Context, id cairn.PoolID, used bool) (drivers.Pool, error)
}

// Pool is a configured pool, whose disk may be missing.
type Pool struct {
	ID     cairn.PoolID
	Config Config

	dataDir    string
	realPath   atomic.Value // Config.Path without symbolic links; set before the driver is available
	mount      atomic.Value // a cairn.PoolMount; set like realPath
	lastUse    lastUseStore // nil if the pool has no disk; set like realPath
	storage    atomic.Pointer[storage]
	wasMounted atomic.Bool                              // Config.Mount has succeeded
	isClosing  atomic.Bool                              // CloseFailedDisk has not finished
	isReplaced atomic.Bool                              // its Probe has yet to forget the old disk
	wasMissing bool                                     // the disk was missing when Set.Drivers was called
	failure    atomic.Pointer[error]                    // nil unless the pool's Probe has reported a failure
	latency    atomic.Pointer[func() cairn.DiskLatency] // nil until its Probe runs
	outdated   atomic.Pointer[cairn.Fault]              // set if a copy has taken the place of the open disk
	total      atomic.Pointer[int64]                    // the capacity that Describe last returned, or nil
	renewing   sync.Mutex                               // held while the time of the last use is written
}

// Driver returns the pool's driver. While the disk is missing, it returns a placeholder whose calls
// all fail with the reason.
func (p *Pool) Driver() drivers.Pool { return p.storage.Load().currentDriver() }

// MissingDiskError returns an error that explains why the disk is missing, or nil if it is
// available.
func (p *Pool) MissingDiskError() error { return p.storage.Load().Missing() }

// Replace creates an empty pool on the disk that replaces a lost one. A dry run only checks the
// preconditions.
func (p *Pool) Replace(ctx context.Context, dry bool) error {
	if err := p.checkFailedDiskIsClosed(); err != nil {
		return err
	}
	if p.MissingDiskError() == nil {
		return fmt.Errorf("its disk is available, so it is not replaced: %w", cairn.ErrPrecondition)
	}
	if err := p.checkMounted(); err != nil || dry {
		return err
	}
	return p.storage.Load().recreateEmptyPool(ctx, func() {
		p.isReplaced.Store(true)
		if p.Config.Replaced != nil {
			p.Config.Replaced()
		}
	})
}

func (p *Pool) openDriver(ctx context.Context, used bool) (drivers.Pool, error) {
	if p.Config.Mount != nil && !p.wasMounted.Load() {
		if err := p.Config.Mount(ctx); err != nil {
			return nil, err
		}
		p.wasMounted.Store(true)
	}
	driver, err := p.Config.Open(ctx, p.ID, used)
	if err != nil {
		return nil, err
	}
	if path, err := filepath.EvalSymlinks(p.Config.Path); err == nil {
		p.realPath.Store(path)
	}
	// failpoint: pool-opened
	if err = p.admitDisk(ctx, driver, used); err == nil {
		err = p.recordUse()
	}
	// failpoint: pool-remembered
	if closer, ok := driver.(io.Closer); ok && err != nil {
		err = errors.Join(err, closer.Close())
	}
	return driver, err
}

// Set contains the pools of a node.
type Set []*Pool

// Open opens the pools. A previously used pool that is missing does not prevent the others from
// being served. A new pool that cannot be opened is an error, because the operator who has just
// added it will see the message. The caller must close the set even after an error.
func Open(ctx context.Context, node cairn.NodeID, dataDir string, configs []Config, logger *slog.Logger) (pools Set, err error) {
	for _, config := range configs {
		used, _, err := WasOpenedBefore(dataDir, config.Name)
		if err != nil {
			return pools, fmt.Errorf("pool %q: %w", config.Name, err)
		}
		p := &Pool{ID: cairn.MakePoolID(node, config.Name), Config: config, dataDir: dataDir}
		p.storage.Store(openStorageAsync(ctx, used || config.IsAdded, p.openDriver))
		pools = append(pools, p)
	}
	openCtx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	for _, p := range pools {
		select {
		case <-p.storage.Load().attempted:
		case <-openCtx.Done():
		}
		switch why := p.storage.Load().lastError(); {
		case p.storage.Load().Missing() == nil:
		case ctx.Err() != nil:
			return pools, ctx.Err()
		case p.Config.IsAdded, (p.storage.Load().used || openCtx.Err() != nil) && !isConfigError(why):
			logger.Error("pool is missing; the node starts without it and keeps looking for it", "pool", p.Config.Name, "error", why)
		default:
			return pools, fmt.Errorf("pool %q: %w", p.Config.Name, why)
		}
	}
	return pools, nil
}

// Add opens a pool for a running node. It creates the pool unless mustExist is set. If ctx ends
// first, the pool is closed when its driver returns.
func Add(ctx context.Context, id cairn.PoolID, dataDir string, config Config, mustExist bool) (*Pool, error) {
	p := &Pool{ID: id, Config: config, dataDir: dataDir}
	p.storage.Store(openStorageAsync(ctx, false, func(ctx context.Context, _ bool) (drivers.Pool, error) { return p.openDriver(ctx, mustExist) }))
	select {
	case <-p.storage.Load().attempted:
	case <-ctx.Done():
		p.storage.Load().cancel()
		go func() {
			<-p.storage.Load().done
			_ = p.storage.Load().close() // The caller has its error already.
		}()
		return nil, fmt.Errorf("its storage hangs: %w", cairn.ErrTimeout)
	}
	if p.MissingDiskError() != nil {
		return nil, errors.Join(p.storage.Load().lastError(), p.storage.Load().close())
	}
	return p, nil
}

// Remove closes the pool, and deletes the node's record that it has used it. It changes nothing on
// the pool's disk, and does not wait long for one that hangs.
func (p *Pool) Remove() error {
	closed := make(chan error, 1)
	go func() { closed <- p.storage.Load().close() }()
	var err error
	select {
	case err = <-closed:
	case <-time.After(closeTimeout):
		err = fmt.Errorf("close: its storage hangs: %w", cairn.ErrTimeout)
	}
	return errors.Join(err, os.RemoveAll(p.lastUseRecord()), os.RemoveAll(filepath.Join(p.dataDir, "pools", p.Config.Name)))
}

// isConfigError reports whether err needs a configuration change or means that another server has
// the pool open, as opposed to missing storage.
func isConfigError(err error) bool {
	for _, mistake := range []error{cairn.ErrInUse, cairn.ErrPrecondition, cairn.ErrInvalid, cairn.ErrUpgrade, cairn.ErrNotSupported} {
		if errors.Is(err, mistake) {
			return true
		}
	}
	return false
}

// Close closes the pools, so that other processes can open them.
func (s Set) Close() (err error) {
	for _, p := range s {
		_, timeout := p.lastUseTimes()
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		_ = p.renewLastUseUntil(ctx) // A failure has the effect of a crash.
		cancel()
		err = errors.Join(err, p.storage.Load().close())
	}
	return err
}

// Find returns the pool with that ID, or nil.
func (s Set) Find(id cairn.PoolID) *Pool {
	if i := slices.IndexFunc(s, func(p *Pool) bool { return p.ID == id }); i >= 0 {
		return s[i]
	}
	return nil
}

// Drivers returns each pool's driver, or a placeholder if its disk is missing. It remembers the
// missing pools for AwaitMissingDisks.
func (s Set) Drivers() map[cairn.PoolID]drivers.Pool {
	all := make(map[cairn.PoolID]drivers.Pool, len(s))
	for _, p := range s {
		all[p.ID] = p.Driver()
		_, p.wasMissing = all[p.ID].(*storage)
	}
	return all
}

// AwaitMissingDisks waits for the disks that were missing when Drivers was called, or that
// CloseFailedDisk has closed. It calls found for each pool whose disk returns.
func (s Set) AwaitMissingDisks(ctx context.Context, found func(*Pool)) {
	missing := slices.DeleteFunc(slices.Clone(s), func(p *Pool) bool { return !p.wasMissing })
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for len(missing) > 0 {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		missing = slices.DeleteFunc(missing, func(p *Pool) bool {
			if p.MissingDiskError() != nil {
				return false
			}
			found(p)
			return true
		})
	}
}
