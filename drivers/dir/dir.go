// Package dir keeps replicas as plain directories of one file system. It needs no root, no tool and no kernel module, and
// runs wherever RENAME_EXCHANGE does (ext4, xfs, btrfs, tmpfs). Snapshots and clones share blocks where the file system
// has FICLONE and are full copies elsewhere.
//
// It does not know shares, exporters or clients. Where the file system is mounted with project quotas and the process may set
// them, they hold replicas to their sizes; elsewhere the exporter has to. The layout, with what every operation leaves behind when power fails, is in DESIGN.md.
//
//	<pool>/.cairn-pool                 the pool's mark: which pool of which node this is
//	<pool>/.cairn-work/<replica>/      half made or half removed; all of it is disposable
//	<pool>/<replica>/.cairn-replica    the replica's mark: ID, epoch, size, state
//	<pool>/<replica>/data/             Root
//	<pool>/<replica>/staging/          Staging
//	<pool>/<replica>/snapshots/<id>/   ready snapshots
//	<pool>/<replica>/work/<id>/        snapshots half made or half removed
//	<pool>/<replica>/revert/           the other side of a revert in progress
//	<pool>/<anything else>             not ours
package dir

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// Config is what Open needs to know.
type Config struct {
	// Path is the directory of the pool. It may hold directories of others: they are never touched unless adopted.
	Path string
	// PoolID is written into the directory when it becomes a pool, and must match ever after.
	PoolID cairn.PoolID
	// MustExist says that the pool has been used before: a directory without a mark is then an unmounted disk and an
	// error, not a new pool.
	MustExist bool
	// MaxBytes caps what the pool says is its size; 0 is the size of the file system.
	MaxBytes int64
	Logger   *slog.Logger // nil: slog.Default()
	// Step, if set, is called for everything that changes the file system: it names the step, and has it done by calling
	// do. Tests end the driver before or after any step here. Steps of one copy run concurrently.
	Step func(name string, do func() error) error
}

// Pool is an open pool directory. It implements every optional interface of package drivers.
//
// Each call runs in a goroutine of its own so that the caller gets away when its context ends, even from a disk that
// hangs. What was started then stops before its next step; until it has, it holds the lock of its replica.
type Pool struct {
	path    string // absolute
	poolID  cairn.PoolID
	log     *slog.Logger
	step    func(name string, do func() error) error
	dir     *os.File // the pool directory, locked against other processes
	device  uint64   // of the file system, to notice another one mounted inside
	reflink bool
	size    *pooldir.Size
	budget  *pooldir.Budget
	reserve reserve
	quota   quota
	claims  calls.Claims
	indexes indexes
	calls   calls.Calls
}

var (
	_ drivers.Pool          = (*Pool)(nil)
	_ drivers.Resizer       = (*Pool)(nil)
	_ drivers.Snapshotter   = (*Pool)(nil)
	_ drivers.Reverter      = (*Pool)(nil)
	_ drivers.Cloner        = (*Pool)(nil)
	_ drivers.Adopter       = (*Pool)(nil)
	_ drivers.UsageReporter = (*Pool)(nil)
	_ drivers.Measurer      = (*Pool)(nil)
	_ drivers.Sender        = (*Pool)(nil)
	_ drivers.Receiver      = (*Pool)(nil)
)

// Open opens the pool in cfg.Path, and makes the directory a pool first if it is not one yet. A directory that belongs to
// another pool or node is cairn.ErrPrecondition; one that another process has open is cairn.ErrInUse.
func Open(ctx context.Context, cfg Config) (*Pool, error) {
	path, err := filepath.Abs(cfg.Path)
	if err != nil {
		return nil, fmt.Errorf("pool directory %s: %w", cfg.Path, err)
	}
	p := &Pool{path: path, poolID: cfg.PoolID, log: cfg.Logger, step: cfg.Step, calls: calls.Calls{Pool: cfg.PoolID}}
	if p.log == nil {
		p.log = slog.Default()
	}
	if p.step == nil {
		p.step = func(_ string, do func() error) error { return do() }
	}
	o := &op{Pool: p, ctx: ctx}
	if err := o.open(cfg.MustExist); err != nil {
		if p.dir != nil {
			err = errors.Join(err, pooldir.Unlock(p.dir))
		}
		return nil, fmt.Errorf("pool directory %s: %w", path, calls.Classify(err))
	}
	p.size, p.budget = pooldir.NewSize(p.dir, p.poolID, cfg.MaxBytes), pooldir.NewBudget(p.dir)
	return p, nil
}

// Calls are those that the pool has been asked for.
func (p *Pool) Calls() *calls.Calls { return &p.calls }

// Close waits for calls that are still at work, and lets another process open the pool.
func (p *Pool) Close() error {
	p.calls.Wait()
	p.size.Close()
	return errors.Join(p.reserve.close(), pooldir.Unlock(p.dir))
}

func (o *op) open(mustExist bool) error {
	if !mustExist {
		err := o.do("make pool directory", func() error { return os.Mkdir(o.path, 0o755) })
		if err != nil && !errors.Is(err, os.ErrExist) {
			return err
		}
	}
	var err error
	if o.dir, err = pooldir.Lock(o.path); err != nil {
		return err
	}
	var st unix.Stat_t
	if err := unix.Fstat(int(o.dir.Fd()), &st); err != nil {
		return fmt.Errorf("stat: %w", err)
	}
	o.device = st.Dev
	switch err := o.checkPoolMark(); {
	case errors.Is(err, pooldir.ErrNoMark) && !mustExist:
		if err := o.writePoolMark(); err != nil {
			return err
		}
	case err != nil:
		return err
	}
	if err := o.mkdir("make work directory", o.workRoot()); err != nil {
		return err
	}
	// What an earlier process did just before it was killed is visible now; from here on it is durable as well.
	if err := o.syncAll(); err != nil {
		return err
	}
	if err := o.detectFeatures(); err != nil {
		return err
	}
	if err := o.settleProjects(); err != nil {
		return err
	}
	if err := o.emptyStagings(); err != nil {
		return err
	}
	return o.reserve.open(o.path)
}

// emptyStagings removes what exporters of an earlier process were preparing when it died: nothing of it was acknowledged. An exporter
// does so itself when it begins to serve a replica; that of a standby nobody serves. What cannot be removed is left to it.
func (o *op) emptyStagings() error {
	ids, err := pooldir.Candidates(o.path, o.poolID)
	if err != nil {
		return err
	}
	for _, id := range ids {
		if left, err := os.ReadDir(filepath.Join(o.home(id), "staging")); err == nil && len(left) == 0 {
			continue
		}
		replica := &op{Pool: o.Pool, ctx: o.ctx, id: id}
		object, err := replica.stat()
		if err == nil && object.Staging != "" {
			err = replica.removeBelow(object.Staging)
		}
		if err != nil && !errors.Is(err, cairn.ErrNotFound) && !errors.Is(err, drivers.ErrForeign) {
			o.log.Warn("dir: leftovers of uploads could not be removed", "replica", id, "err", err)
		}
	}
	return nil
}

// Info reports the size of the file system, or the cap on it.
func (p *Pool) Info(ctx context.Context) (drivers.Info, error) {
	return look(ctx, p, "", "info", func(o *op) (drivers.Info, error) {
		if err := o.checkPoolMark(); err != nil {
			return drivers.Info{}, err
		}
		total, free, err := o.size.Read(o.reflink)
		if err != nil {
			return drivers.Info{}, err
		}
		info := drivers.Info{
			Total:       total,
			Free:        free,
			Enforcement: drivers.EnforcedByFileSystem,
			Layout:      drivers.LayoutDirectory,
			Volumes:     true,
		}
		if !o.quota.on() {
			info.Enforcement = drivers.EnforcedByExporter
			info.Notes = append(info.Notes, "sizes are enforced by the exporter and not by quotas: "+o.quota.why)
		}
		if !o.reflink {
			info.Notes = append(info.Notes, "no reflink: clones, snapshots and reverts are full copies")
		}
		pooldir.CheckWritable(p.path, &info)
		return info, nil
	})
}

func (p *Pool) workRoot() string { return filepath.Join(p.path, pooldir.Work) }

// home is where a replica is once it is placed.
func (p *Pool) home(id cairn.ReplicaID) string { return filepath.Join(p.path, string(id)) }

// work is where a replica is while it is half made or half removed.
func (p *Pool) work(id cairn.ReplicaID) string { return filepath.Join(p.workRoot(), string(id)) }
