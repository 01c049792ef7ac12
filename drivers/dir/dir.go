// Package dir stores replicas as plain directories on one file system. It needs no root privileges,
// tools or kernel modules, and runs on any file system with RENAME_EXCHANGE (ext4, xfs, btrfs,
// tmpfs). Snapshots share unchanged data with the replica if the file system supports FICLONE, or
// if only Cairn's own servers write to the replica. Otherwise they are full copies.
//
// The package knows nothing about shares, exporters or clients. If the file system is mounted with
// project quotas and the process may set them, quotas enforce the sizes of replicas. Otherwise the
// exporter must. DESIGN.md describes the layout and the state that each operation leaves after a
// power failure.
//
//	<pool>/.cairn-pool                 the pool's marker file: names the node and pool
//	<pool>/.cairn-work/<replica>/      partly created or partly removed; always safe to delete
//	<pool>/<replica>/.cairn-replica    the replica's marker file: ID, epoch, size, state
//	<pool>/<replica>/data/             Root
//	<pool>/<replica>/staging/          Staging; for a volume, the copies of its layers' maps
//	<pool>/<replica>/snapshots/<id>/   ready snapshots
//	<pool>/<replica>/work/<id>/        partly created or partly removed snapshots
//	<pool>/<replica>/spare-<n>/        links to a snapshot's files, for use by a later snapshot
//	<pool>/<replica>/layers/           blocks that a volume's snapshots no longer share with it
//	<pool>/<replica>/copy.tmp          the partial reflink copy of a layered snapshot
//	<pool>/<replica>/intent            during an in-place change of a volume: how to recover
//	<pool>/<replica>/revert/           during a revert: first the new data, then the old
//	<pool>/<anything else>             unmanaged
package dir

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/internal/cow"
	"github.com/cairn-storage/cairn/drivers/pooldir"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// Config holds the settings for opening a pool.
type Config struct {
	// Path is the pool directory. It may contain unmanaged directories, which are never touched
	// unless they are adopted.
	Path string
	// PoolID is stored in the pool's marker file at first use, and must match on every later open.
	PoolID cairn.PoolID
	// MustExist means that the pool has been used before. A directory without a marker file then
	// indicates an unmounted disk, and causes an error instead of being initialized.
	MustExist bool
	// MaxBytes caps the capacity that the pool reports. 0 means the size of the file system.
	MaxBytes int64
	// DirectWrites means that other programs write into the pool, so no snapshot may share files or
	// blocks with live data, except through reflinks.
	DirectWrites bool
	Logger       *slog.Logger // defaults to slog.Default()
	// Step, if set, wraps every step that modifies the file system. It receives the step's name and
	// must call do to run it. Tests use it to stop the driver before or after any step. The steps
	// of one copy run concurrently.
	Step func(name string, do func() error) error
}

// Pool is an open pool directory. It implements every optional interface of package drivers.
//
// Each call runs in its own goroutine, so that the caller can return when its context is done even
// if the disk hangs. The goroutine then stops before its next step, and holds the replica's lock
// until it does.
type Pool struct {
	path     string // absolute path of the pool directory
	poolID   cairn.PoolID
	log      *slog.Logger
	step     func(name string, do func() error) error
	dir      *os.File // the pool directory, locked against other processes
	device   uint64   // device number of the file system, used to detect nested mounts
	reflink  bool
	zfsNotes []string // about a version of ZFS that loses data
	size     *pooldir.Size
	budget   *pooldir.Budget
	reserve  reserve
	quota    quota
	claims   calls.Claims
	indexes  indexes
	calls    calls.Calls
	volumes  openVolumes
	mapCache func() *cow.Cache
	cleanups *cleanups

	inspections inspections
	// unsyncedIntents has the replicas whose intent may differ from what is durable. unsyncedRefs maps a
	// replica to the snapshot whose layerRef may be removed, but not durably.
	unsyncedIntents, unsyncedRefs sync.Map

	directWrites bool
	journals     journals
	warnings     overwriteWarnings
}

var (
	_ drivers.Pool          = (*Pool)(nil)
	_ drivers.Resizer       = (*Pool)(nil)
	_ drivers.Snapshotter   = (*Pool)(nil)
	_ drivers.Capturer      = (*Pool)(nil)
	_ drivers.Reverter      = (*Pool)(nil)
	_ drivers.Cloner        = (*Pool)(nil)
	_ drivers.Adopter       = (*Pool)(nil)
	_ drivers.UsageReporter = (*Pool)(nil)
	_ drivers.Measurer      = (*Pool)(nil)
	_ drivers.DiskChecker   = (*Pool)(nil)
	_ drivers.RoleRecorder  = (*Pool)(nil)
	_ drivers.Sender        = (*Pool)(nil)
	_ drivers.Receiver      = (*Pool)(nil)
)

// Open opens the pool in cfg.Path, and initializes the directory on first use. It returns
// cairn.ErrPrecondition if the directory belongs to another pool or node, and cairn.ErrInUse if
// another process has it open.
func Open(ctx context.Context, cfg Config) (*Pool, error) {
	path, err := filepath.Abs(cfg.Path)
	if err != nil {
		return nil, fmt.Errorf("pool directory %s: %w", cfg.Path, err)
	}
	p := &Pool{path: path, poolID: cfg.PoolID, log: cfg.Logger, step: cfg.Step, directWrites: cfg.DirectWrites, calls: calls.Calls{Pool: cfg.PoolID}}
	p.mapCache = sync.OnceValue(newMapCache)
	if p.log == nil {
		p.log = slog.Default()
	}
	if p.step == nil {
		p.step = func(_ string, do func() error) error { return do() }
	}
	p.cleanups, p.inspections.due = newCleanups(p.log), time.Now().Add(inspectionInterval)
	o := &op{Pool: p, ctx: ctx}
	if err := o.initPool(cfg.MustExist); err != nil {
		if p.dir != nil {
			err = errors.Join(err, pooldir.Unlock(p.dir))
		}
		return nil, fmt.Errorf("pool directory %s: %w", path, calls.Classify(err))
	}
	p.size, p.budget = pooldir.NewSize(p.dir, p.poolID, cfg.MaxBytes), pooldir.NewBudget(p.dir)
	o.resumeCleanups()
	return p, nil
}

// Calls returns the pool's call tracker.
func (p *Pool) Calls() *calls.Calls { return &p.calls }

// Close waits for running calls to finish and unlocks the pool for other processes.
func (p *Pool) Close() error {
	p.calls.Wait()
	p.inspections.close()
	p.cleanups.close()
	p.size.Close()
	p.volumes.closeAll(p.log)
	return errors.Join(p.journals.watcher.Close(), p.reserve.close(), pooldir.Unlock(p.dir))
}

func (o *op) initPool(mustExist bool) error {
	if !mustExist {
		err := o.runModifyingStep("make pool directory", func() error { return os.Mkdir(o.path, 0o755) })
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
	switch err := o.checkPoolMarker(); {
	case errors.Is(err, pooldir.ErrNoMark) && !mustExist:
		if err := o.writePoolMarker(); err != nil {
			return err
		}
	case err != nil:
		return err
	}
	if err := o.mkdir("make work directory", o.workRoot()); err != nil {
		return err
	}
	// The last changes of a killed process are visible but may not be durable, so sync them.
	if err := o.syncFileSystem(); err != nil {
		return err
	}
	if err := o.detectFileSystemFeatures(); err != nil {
		return err
	}
	if tree.HasFalseHoles(o.dir) { // Those versions of ZFS also clone blocks wrongly.
		o.reflink, o.zfsNotes = false, tree.DescribeZFSVersion()
	}
	if err := o.reconcileQuotas(); err != nil {
		return err
	}
	if err := o.clearStagingDirs(); err != nil {
		return err
	}
	return o.reserve.open(o.path)
}

// clearStagingDirs removes the unfinished uploads of the previous process. None of them was
// acknowledged. An exporter also does this when it starts to serve a replica, but no exporter
// serves a standby. Files that cannot be removed are left to the exporter. A volume has no uploads;
// see openVolumeIn.
func (o *op) clearStagingDirs() error {
	ids, err := pooldir.Candidates(o.path, o.poolID)
	if err != nil {
		return err
	}
	for _, id := range ids {
		left, listErr := os.ReadDir(filepath.Join(o.replicaDir(id), "staging"))
		if listErr == nil && len(left) == 0 {
			continue
		}
		replica := &op{Pool: o.Pool, ctx: o.ctx, id: id}
		object, err := replica.statReplica()
		if err == nil && object.Staging != "" && object.Format != cairn.FormatBlock {
			err = listErr
			for _, entry := range left {
				if !strings.HasSuffix(entry.Name(), drivers.RecoverySuffix) {
					err = errors.Join(err, replica.removeTree(filepath.Join(object.Staging, entry.Name())))
				}
			}
		}
		if err != nil && !errors.Is(err, cairn.ErrNotFound) && !errors.Is(err, drivers.ErrForeign) {
			o.log.Warn("dir: cannot remove unfinished uploads", "replica", id, "err", err)
		}
	}
	return nil
}

// Info reports the capacity of the file system, capped at Config.MaxBytes, and the pool's features.
func (p *Pool) Info(ctx context.Context) (drivers.Info, error) {
	return runReadOnlyCall(ctx, p, "", "info", func(o *op) (drivers.Info, error) {
		if err := o.checkPoolMarker(); err != nil {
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
		info.CopiesClones = !o.reflink
		if !o.quota.isEnabled() {
			info.Enforcement = drivers.EnforcedByExporter
			info.Notes = append(info.Notes, "sizes are enforced by the exporter and not by quotas: "+o.quota.disabledReason)
		}
		info.Notes = slices.Concat(info.Notes, o.zfsNotes, o.describeSnapshots(), o.warnings.list(), o.cleanups.listWarnings(), o.listInspectionWarnings())
		p.inspections.startIfDue(p.inspectVolumes)
		pooldir.CheckWritable(p.path, &info)
		return info, nil
	})
}

// describeSnapshots tells the operator which snapshots are full copies.
func (p *Pool) describeSnapshots() []string {
	const rejected, copied = "NFS and SMB shares have snapshots only if they are stored on volumes", "snapshots with iSCSI, and clones, are full copies"
	switch {
	case p.reflink:
		return []string{rejected}
	case p.directWrites:
		return []string{"no reflink, and direct_writes is set: clones, snapshots and reverts are full copies", rejected}
	}
	shared := "no reflink: snapshots with WebDAV and NBD share unchanged data with the live replica"
	if p.quota.isEnabled() {
		shared = "no reflink: snapshots with NBD share unchanged data with the live replica, and those with WebDAV share one copy of it"
	}
	return []string{shared + "; set direct_writes before programs on the node write into the pool", copied, rejected}
}

func (p *Pool) workRoot() string { return filepath.Join(p.path, pooldir.Work) }

// replicaDir returns the final location of a replica.
func (p *Pool) replicaDir(id cairn.ReplicaID) string { return filepath.Join(p.path, string(id)) }

// workDir returns the location of a replica that is partly created or partly removed.
func (p *Pool) workDir(id cairn.ReplicaID) string { return filepath.Join(p.workRoot(), string(id)) }

// CheckDisk implements drivers.DiskChecker.
func (p *Pool) CheckDisk(ctx context.Context) error {
	_, err := runReadOnlyCall(ctx, p, "", "check the disk", func(*op) (struct{}, error) {
		return struct{}{}, pooldir.CheckDisk(p.path)
	})
	return err
}

// Dir returns the pool's directory.
func (p *Pool) Dir() string { return p.path }
