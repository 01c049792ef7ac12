// Package zfs stores replicas as datasets of OpenZFS 2.1 or newer, directly below one dataset of a
// zpool. It runs the zfs and zpool tools, and reads only their parsable output and the kernel's
// report of the zpool's health.
//
// The package knows nothing about shares, exporters, clients or nodes. It never destroys a dataset,
// snapshot, bookmark or hold that lacks Cairn's ownership tag. DESIGN.md describes the layout, and
// the state that each operation leaves after a power failure.
//
//	<dataset>                      cairn:pool identifies the pool and its node
//	<dataset>/<prefix><replica>    tagged with cairn:id and others; its mountpoint is Root
//	…@<snapshot>                   tagged with cairn:snapshot
//	…#<snapshot>                   bookmark: a stream base that outlives a sent snapshot
//	<dataset>/<anything else>      unmanaged
package zfs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// Runner runs the zfs and zpool tools, and cat to read a zpool's health from the kernel.
type Runner interface {
	tool.Runner
	tool.Streamer
}

// Config holds the settings for Open.
type Config struct {
	// Dataset is the parent of all replicas, such as "tank" or "tank/cairn". It may contain
	// unmanaged datasets, which are never touched unless adopted.
	Dataset string
	// PoolID is written to the dataset when it becomes a pool, and must match on every later Open.
	PoolID cairn.PoolID
	// MustExist specifies that the pool has been used before. An untagged dataset then indicates
	// the wrong disk, so Open fails instead of creating a new pool.
	MustExist bool
	// Prefix is prepended to the dataset name of every replica.
	Prefix string
	// CreateOptions are default properties for new replicas; extra specs override them. Properties
	// that this package sets itself are rejected.
	CreateOptions map[string]string
	// Thick reserves the full size of each replica, unless the extra spec zfs:thick overrides it.
	Thick  bool
	Logger *slog.Logger // defaults to slog.Default()
	Runner Runner       // defaults to running the tools on this machine
}

// Pool is an open ZFS dataset that stores replicas. It implements every optional interface of
// package drivers.
//
// Calls that modify a replica are mutually exclusive for as long as their tools run. Queries do not
// wait for them, so a replica can be inspected during a receive.
type Pool struct {
	dataset, zpool, prefix string
	poolID                 cairn.PoolID
	options                map[string]string
	thick                  bool
	log                    *slog.Logger
	runner                 Runner
	calls                  calls.Calls
	claims                 calls.Claims
	syncs                  syncCounter
	versionNotes           []string // about a version of ZFS that loses data
	thinMountpoint         string
	unsafeReplicas         unsafeReplicas
	pinnedRemnants         atomic.Pointer[[]string] // remnants that last had foreign snapshots
}

var (
	_ drivers.Pool             = (*Pool)(nil)
	_ drivers.Resizer          = (*Pool)(nil)
	_ drivers.Snapshotter      = (*Pool)(nil)
	_ drivers.GroupSnapshotter = (*Pool)(nil)
	_ drivers.Reverter         = (*Pool)(nil)
	_ drivers.Cloner           = (*Pool)(nil)
	_ drivers.Adopter          = (*Pool)(nil)
	_ drivers.SnapshotAdopter  = (*Pool)(nil)
	_ drivers.UsageReporter    = (*Pool)(nil)
	_ drivers.Measurer         = (*Pool)(nil)
	_ drivers.DiskChecker      = (*Pool)(nil)
	_ drivers.Sealer           = (*Pool)(nil)
	_ drivers.RoleRecorder     = (*Pool)(nil)
	_ drivers.PropertyReporter = (*Pool)(nil)
	_ drivers.Sender           = (*Pool)(nil)
	_ drivers.Receiver         = (*Pool)(nil)
	_ drivers.Tuner            = (*Pool)(nil)
)

// Open opens the pool in cfg.Dataset, and initializes the dataset as a pool if necessary. It
// returns cairn.ErrPrecondition if the dataset belongs to another pool or node, and
// cairn.ErrUnavailable if the dataset is unavailable.
func Open(ctx context.Context, cfg Config) (*Pool, error) {
	p := &Pool{
		dataset: cfg.Dataset, prefix: cfg.Prefix, poolID: cfg.PoolID,
		options: cfg.CreateOptions, thick: cfg.Thick,
		log: cfg.Logger, runner: cfg.Runner, calls: calls.Calls{Pool: cfg.PoolID},
	}
	p.zpool, _, _ = strings.Cut(cfg.Dataset, "/")
	p.log = cmp.Or(p.log, slog.Default())
	if p.runner == nil {
		p.runner, p.versionNotes = tool.NewMachine(), tree.DescribeZFSVersion()
	}
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("zfs dataset %s: %w", cfg.Dataset, err)
	}
	_, err := calls.Do(ctx, &p.calls, "", func() (struct{}, error) {
		return struct{}{}, (&op{Pool: p, ctx: ctx}).openPool(cfg.MustExist)
	})
	if err != nil {
		return nil, fmt.Errorf("zfs dataset %s: %w", cfg.Dataset, calls.Classify(err))
	}
	return p, nil
}

// Validate rejects names and options that a tool would misinterpret.
func (cfg Config) Validate() error {
	for _, part := range strings.Split(cfg.Dataset, "/") {
		if err := checkNameComponent(part); err != nil {
			return err
		}
	}
	if cfg.Prefix != "" {
		if err := cairn.CheckName("prefix", cfg.Prefix); err != nil {
			return err
		}
	}
	for key, value := range cfg.CreateOptions {
		if reservedProperties[key] || !isNativeProperty(key) || strings.ContainsAny(value, "\n\x00") {
			return fmt.Errorf("create option %q: is set by this driver, or is not a property: %w", key, cairn.ErrInvalid)
		}
	}
	return nil
}

// checkNameComponent rejects a name that is not a valid component of a dataset name. Unlike Cairn's
// own names, it may contain colons and spaces.
func checkNameComponent(name string) error {
	return cairn.CheckName("dataset", strings.NewReplacer(":", "-", " ", "-").Replace(name))
}

// Calls returns the pool's call tracker.
func (p *Pool) Calls() *calls.Calls { return &p.calls }

// ThinMountpoint returns a directory for which statfs reports the space that replicas have left. It
// returns "" if the pool is thick, or if its dataset was not mounted when it was opened.
func (p *Pool) ThinMountpoint() string { return p.thinMountpoint }

// Close waits for running calls to finish.
func (p *Pool) Close() error {
	p.calls.Wait()
	return nil
}

func (o *op) openPool(mustExist bool) error {
	if err := o.checkHealth(); err != nil {
		return err
	}
	value, err := o.readPoolTag()
	if errors.Is(err, errNoDataset) && !mustExist && strings.Contains(o.dataset, "/") {
		if err := o.runZFS("create", "-o", "cairn:pool="+string(o.poolID), "-o", noNFS, "-o", noSMB, o.dataset); err != nil {
			return err
		}
		value, err = o.readPoolTag()
	}
	switch {
	case err != nil:
		return err
	case value == "" && mustExist:
		return errNoPool
	case value == "":
		if err := o.runZFS("set", "cairn:pool="+string(o.poolID), o.dataset); err != nil {
			return err
		}
	case value != string(o.poolID):
		return fmt.Errorf("%w, not to %s; rejoin as its node, or choose another dataset: %w", drivers.OwnerError(value), o.poolID, cairn.ErrPrecondition)
	}
	rows, err := o.runZFSList("-d", "2", "-t", "filesystem,volume,snapshot", o.dataset)
	if err != nil {
		return err
	}
	parent := rows[0]
	if err := o.checkPoolDataset(parent); err != nil {
		return err
	}
	if parent["type"] != "filesystem" || !path.IsAbs(parent["mountpoint"]) {
		return fmt.Errorf("is a %s with mountpoint %s; replicas need a file system with a mountpoint above them: %w",
			parent["type"], parent["mountpoint"], cairn.ErrPrecondition)
	}
	if parent["mounted"] == "yes" && !o.thick {
		o.thinMountpoint = parent["mountpoint"]
	}
	if err := o.repairOldClones(rows); err != nil {
		o.log.Warn("clones of release 0.3.0 may lack the acltype and xattr of their origins; the next start tries again", "err", err)
	}
	o.releaseStaleHolds(rows)
	o.cleanUpAllSiblingDatasets(rows[1:])
	if slices.ContainsFunc(rows, o.isRemnant) {
		o.collectRemnants()
	}
	return nil
}

// readPoolTag returns the dataset's own cairn:pool property, or "" if it has none. An inherited
// value belongs to an enclosing pool and is ignored.
func (o *op) readPoolTag() (string, error) {
	out, err := o.runTool("zfs", "get", "-Hp", "-o", "value,source", "cairn:pool", o.dataset)
	if err != nil {
		return "", err
	}
	value, source, _ := strings.Cut(strings.TrimSpace(out), "\t")
	if source != "local" {
		return "", nil
	}
	return value, nil
}

// errNoPool means that the dataset exists but lacks the pool's tag, so it is not the original
// dataset.
var errNoPool = fmt.Errorf("has no Cairn pool tag; is the right zpool imported?: %w", cairn.ErrUnavailable)

// checkHealth verifies that the zpool is available. Without this check, a lookup could return
// cached state from before the disks were lost.
func (o *op) checkHealth() error {
	_, err := o.readHealth()
	return err
}

// readHealth reads the zpool's health from the kernel. It runs before every call, so it avoids the
// cost of starting zpool. With failmode=continue a suspended zpool reports the health of its disks,
// but zfs commands then fail on it.
func (o *op) readHealth() (string, error) {
	out, err := o.runTool("cat", "/proc/spl/kstat/zfs/"+o.zpool+"/state")
	if err != nil {
		return "", err
	}
	health := strings.TrimSpace(out)
	if health == "SUSPENDED" {
		return "", suspendedError{o.zpool}
	}
	if health != "ONLINE" && health != "DEGRADED" {
		return "", fmt.Errorf("zpool %s is %s: %w", o.zpool, health, cairn.ErrUnavailable)
	}
	return health, nil
}

// readPoolDataset reads the pool's dataset, which must have the pool's tag.
func (o *op) readPoolDataset() (row, error) {
	rows, err := o.runZFSList("-d", "0", "-t", "filesystem,volume", o.dataset)
	if err != nil {
		return nil, err
	}
	return rows[0], o.checkPoolDataset(rows[0])
}

func (p *Pool) checkPoolDataset(parent row) error {
	switch parent["cairn:pool"] {
	case string(p.poolID):
		return nil
	case "":
		return errNoPool
	}
	return fmt.Errorf("dataset %s belongs to pool %s, not to %s: %w", p.dataset, parent["cairn:pool"], p.poolID, cairn.ErrPrecondition)
}

// Info reports the exact total and free bytes of the pool's dataset.
func (p *Pool) Info(ctx context.Context) (drivers.Info, error) {
	return runReadOnlyCall(ctx, p, "", "info", func(o *op) (drivers.Info, error) {
		health, err := o.readHealth()
		if err != nil {
			return drivers.Info{}, err
		}
		lineage, err := o.readPoolLineage()
		if err != nil {
			return drivers.Info{}, err
		}
		parent := lineage[len(lineage)-1]
		used, free := parent.intValue("used"), parent.intValue("available")
		info := drivers.Info{Total: used + free, Free: free, Enforcement: drivers.EnforcedByFileSystem, Layout: drivers.LayoutFileSystem, Volumes: true, AtomicSnapshots: true, LinkedClones: true}
		if health == "DEGRADED" {
			info.Notes = append(info.Notes, cairn.WarningPrefix+fmt.Sprintf("zpool %s is DEGRADED: it has lost redundancy; see zpool status", p.zpool))
		}
		if root := parent["encryptionroot"]; root != "" {
			info.Notes = append(info.Notes, fmt.Sprintf("replicas are encrypted with the key of %s; those in other pools are encrypted only if their pool is, "+
				"unless the share type has zfs:encryption", root))
		}
		if parent["keystatus"] == "unavailable" {
			info.Notes = append(info.Notes, cairn.WarningPrefix+fmt.Sprintf("dataset %s: %v", o.dataset, missingKeyError(parent)))
		}
		remnants, err := o.remnantWarnings()
		if err != nil {
			return drivers.Info{}, err
		}
		info.Notes = slices.Concat(info.Notes, p.versionNotes, enclosingExportWarnings(lineage), p.unsafePropertyNotes(parent), remnants)
		return info, nil
	})
}
