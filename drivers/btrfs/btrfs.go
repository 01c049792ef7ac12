// Package btrfs stores replicas as subvolumes in one directory of a btrfs file system. It runs the
// btrfs tool to change subvolumes and quotas, and queries the kernel directly for their state.
//
// The package knows nothing about shares, exporters, clients or nodes. It never touches a directory
// or subvolume that lacks Cairn's ownership tag, except to adopt it. DESIGN.md describes the
// layout, and the state that each operation leaves after a power failure.
//
//	<pool>/.cairn-pool                 the pool's tag, which identifies the pool and its node
//	<pool>/.cairn-work/<replica>/      a partly created or removed replica; disposable
//	<pool>/<replica>/.cairn-replica    the replica's tag and metadata: ID, epoch, size, state
//	<pool>/<replica>/data              subvolume with files/ (Root, or its disk) and staging/
//	<pool>/<replica>/snapshots/<id>    read-only snapshots of data
//	<pool>/<replica>/snapshots/@<name> unmanaged snapshots
//	<pool>/<replica>/aside             the next or the previous data subvolume
//	<pool>/<replica>/receive/          destination of an incoming stream
//	<pool>/<replica>/origin, out       data that is being adopted or released
//	<pool>/<anything else>             unmanaged
package btrfs

import (
	"cmp"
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
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Runner runs the btrfs tool.
type Runner interface {
	tool.Runner
	tool.Streamer
}

// Config holds the settings for Open.
type Config struct {
	// Path is the directory of the pool. It may contain unmanaged directories, which are never
	// touched unless adopted.
	Path string
	// PoolID is written to the directory when it becomes a pool, and must match on every later
	// Open.
	PoolID cairn.PoolID
	// MustExist specifies that the pool has been used before. An untagged directory then indicates
	// an unmounted disk, so Open fails instead of creating a new pool.
	MustExist bool
	// MaxBytes caps the size that the pool reports. 0 means the size of the file system.
	MaxBytes int64
	Logger   *slog.Logger // defaults to slog.Default()
	Runner   Runner       // defaults to running the tools on this machine
	// Step, if set, wraps every change to the file system. It receives the step's name and must
	// call do to perform it. Tests use it to crash the driver before or after any step.
	Step func(name string, do func() error) error
}

// Pool is an open pool directory. It implements every optional interface of package drivers except
// GroupSnapshotter, because btrfs cannot snapshot two subvolumes atomically.
//
// Calls that modify a replica are mutually exclusive for as long as their tools run. Queries do not
// wait for them, so a replica can be inspected during a receive.
type Pool struct {
	path          string // absolute path of the pool directory
	poolID        cairn.PoolID
	log           *slog.Logger
	runner        Runner
	step          func(name string, do func() error) error
	dir           *os.File // the pool directory, locked against other processes
	size          *pooldir.Size
	budget        *pooldir.Budget
	quota         quota
	deletedGroups groupQueue
	calls         calls.Calls
	claims        calls.Claims
	sendFallbacks fallbackSet
}

var (
	_ drivers.Pool            = (*Pool)(nil)
	_ drivers.Resizer         = (*Pool)(nil)
	_ drivers.Snapshotter     = (*Pool)(nil)
	_ drivers.Reverter        = (*Pool)(nil)
	_ drivers.Cloner          = (*Pool)(nil)
	_ drivers.Adopter         = (*Pool)(nil)
	_ drivers.SnapshotAdopter = (*Pool)(nil)
	_ drivers.UsageReporter   = (*Pool)(nil)
	_ drivers.Measurer        = (*Pool)(nil)
	_ drivers.DiskChecker     = (*Pool)(nil)
	_ drivers.Sealer          = (*Pool)(nil)
	_ drivers.RoleRecorder    = (*Pool)(nil)
	_ drivers.Sender          = (*Pool)(nil)
	_ drivers.Receiver        = (*Pool)(nil)
)

// Open opens the pool in cfg.Path, and initializes the directory as a pool if necessary. It enables
// quotas for the whole file system. It returns cairn.ErrPrecondition if the directory belongs to
// another pool or node, cairn.ErrInUse if another process has it open, and cairn.ErrNotSupported if
// it is not on btrfs.
func Open(ctx context.Context, cfg Config) (*Pool, error) {
	path, err := filepath.Abs(cfg.Path)
	if err != nil {
		return nil, fmt.Errorf("pool directory %s: %w", cfg.Path, err)
	}
	p := &Pool{path: path, poolID: cfg.PoolID, log: cmp.Or(cfg.Logger, slog.Default()), runner: cfg.Runner, step: cfg.Step, calls: calls.Calls{Pool: cfg.PoolID}}
	if p.runner == nil {
		p.runner = tool.NewMachine()
	}
	if p.step == nil {
		p.step = func(_ string, do func() error) error { return do() }
	}
	if err := (&op{Pool: p, ctx: ctx}).openPool(cfg.MustExist); err != nil {
		if p.dir != nil {
			err = errors.Join(err, pooldir.Unlock(p.dir))
		}
		return nil, fmt.Errorf("pool directory %s: %w", path, calls.Classify(err))
	}
	p.size, p.budget = pooldir.NewSize(p.dir, p.poolID, cfg.MaxBytes), pooldir.NewBudget(p.dir)
	return p, nil
}

// Calls returns the pool's call tracker.
func (p *Pool) Calls() *calls.Calls { return &p.calls }

// Close waits for running calls to finish and unlocks the pool for other processes.
func (p *Pool) Close() error {
	p.calls.Wait()
	p.size.Close()
	return pooldir.Unlock(p.dir)
}

func (o *op) openPool(mustExist bool) error {
	if !mustExist {
		if err := o.mkdir("make pool directory", o.path, 0o755); err != nil {
			return err
		}
	}
	var err error
	if o.dir, err = pooldir.Lock(o.path); err != nil {
		return err
	}
	if err := o.ensurePoolTag(mustExist); err != nil {
		return err
	}
	if err := o.mkdir("make work directory", o.workRoot(), 0o700); err != nil {
		return err
	}
	// A killed process may have left changes that are visible but not yet durable.
	if err := o.syncFS(); err != nil {
		return err
	}
	if err := o.enableQuota(); err != nil {
		return err
	}
	return o.repairAllQuotaLimits()
}

// ensurePoolTag verifies that the directory is on btrfs and belongs to this pool. It tags a new
// directory unless mustExist is set.
func (o *op) ensurePoolTag(mustExist bool) error {
	err := o.checkPoolTag()
	if err != nil && (mustExist || !errors.Is(err, pooldir.ErrNoMark)) {
		return err
	}
	var st unix.Statfs_t
	if err := unix.Fstatfs(int(o.dir.Fd()), &st); err != nil {
		return fmt.Errorf("statfs: %w", err)
	}
	if st.Type != unix.BTRFS_SUPER_MAGIC {
		return fmt.Errorf("is not on a btrfs file system; mount one there: %w", cairn.ErrNotSupported)
	}
	if err == nil {
		return nil
	}
	return writeTagFile(o, "pool mark", filepath.Join(o.path, pooldir.PoolFile), pooldir.PoolMark{Format: pooldir.Format, Pool: o.poolID})
}

// Info reports the size of the file system, or MaxBytes if that is lower. Free is the kernel's
// estimate, because it depends on what will be written.
func (p *Pool) Info(ctx context.Context) (drivers.Info, error) {
	return runReadOnlyCall(ctx, p, "", "info", func(o *op) (drivers.Info, error) {
		if err := o.checkPoolTag(); err != nil {
			return drivers.Info{}, err
		}
		total, free, err := o.size.Read(true)
		if err != nil {
			return drivers.Info{}, err
		}
		info := drivers.Info{
			Total:           total,
			Free:            free,
			Enforcement:     drivers.EnforcedByFileSystem,
			Layout:          drivers.LayoutSubvolume,
			Volumes:         true,
			AtomicSnapshots: true,
			Notes:           o.quota.operatorNotes(),
		}
		if !o.quota.isEnabled() {
			info.Enforcement = drivers.EnforcedByExporter
		}
		pooldir.CheckWritable(p.path, &info)
		return info, nil
	})
}

func (p *Pool) workRoot() string { return filepath.Join(p.path, pooldir.Work) }

// replicaDir returns the directory of a committed replica.
func (p *Pool) replicaDir(id cairn.ReplicaID) string { return filepath.Join(p.path, string(id)) }

// workDir returns the directory of a replica that is partly created or partly removed.
func (p *Pool) workDir(id cairn.ReplicaID) string { return filepath.Join(p.workRoot(), string(id)) }

// replicaPath returns a path within the directory of o's replica.
func (o *op) replicaPath(name ...string) string {
	return filepath.Join(append([]string{o.replicaDir(o.id)}, name...)...)
}

// CheckDisk implements drivers.DiskChecker.
func (p *Pool) CheckDisk(ctx context.Context) error {
	_, err := runReadOnlyCall(ctx, p, "", "check the disk", func(*op) (struct{}, error) {
		return struct{}{}, pooldir.CheckDisk(p.path)
	})
	return err
}

// Dir returns the pool's directory.
func (p *Pool) Dir() string { return p.path }
