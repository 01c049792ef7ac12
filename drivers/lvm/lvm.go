// Package lvm stores replicas as logical volumes of LVM 2.03 or newer: as thin volumes in one thin
// pool (Pool), or as thick volumes in the rest of the volume group (Thick). It runs LVM's tools and
// parses only their JSON reports.
//
// The package knows nothing about shares, exporters, clients or nodes, and never touches a logical
// volume without Cairn's tags. Tags are stored in the volume group's metadata, and one command
// changes several of them atomically. DESIGN.md describes the layout and the state that each
// operation leaves after a power failure.
//
//	<group>/<thin pool>             cairn.pool names the node and pool; for thick volumes the group has this tag
//	<group>/<replica>               cairn.id and the replica's other tags; its device is Root
//	<group>/<replica>+<snapshot>    cairn.of and cairn.snapshot; active only while it is being read
//	<group>/<replica>+              the volume that replaces the replica in a revert
//	<group>/<replica>++<number>     a reverted thick volume, retained for its snapshots
//	<group>/<anything else>         unmanaged
package lvm

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Runner runs the tools of LVM, dmsetup and thin_delta.
type Runner interface {
	tool.Runner
	tool.Streamer
}

// Config holds the settings for opening a pool.
type Config struct {
	// Group names the volume group, and ThinPool the thin pool in it. Both may contain unmanaged
	// logical volumes, which are never touched.
	Group, ThinPool string
	// Disks lists the physical volumes of the volume group, such as /dev/sdb. LVM reads no other
	// devices. If empty, they are discovered among the local disks, which excludes devices that
	// this machine may serve or that may belong to a guest.
	Disks []string
	// FileSystem is the file system of new shares, xfs or ext4. Mounts is the directory under which
	// shares are mounted. Only OpenShares uses them.
	FileSystem, Mounts string
	// PoolID is stored in a tag on the thin pool at first use, and must match on every later open.
	PoolID cairn.PoolID
	// MustExist means that the pool has been used before. An untagged thin pool is then the wrong
	// one, and causes an error instead of being initialized.
	MustExist bool
	Logger    *slog.Logger // defaults to slog.Default()
	Runner    Runner       // defaults to running the tools on this machine
	// Step, if set, wraps every step that modifies the storage. It receives the step's name and
	// must call do to run it. Tests use it to stop the driver before or after any step.
	Step func(name string, do func() error) error
}

// Pool is an open thin pool.
type Pool struct{ *store }

// store implements the operations that thin and thick pools have in common.
//
// Calls that modify the same replica are serialized until their commands have exited. Read-only
// calls do not wait for them, and concurrent calls share listings of the volume group.
type store struct {
	group, thin  string
	poolID       cairn.PoolID
	disks        disks
	log          *slog.Logger
	runner       Runner
	step         func(name string, do func() error) error
	calls        calls.Calls
	claims       calls.Claims
	listings     listings
	devices      deviceUsers
	writeTracker writeTracker
	// files holds the mount state of a pool of file shares. It is nil in a pool of block volumes.
	files        *shareMounts
	lacksDisks   atomic.Bool // whether the last report found a disk of the group missing
	hasThinDelta atomic.Bool // whether the version of thin_delta has passed checkThinDelta
}

var (
	_ drivers.Pool            = (*Pool)(nil)
	_ drivers.Resizer         = (*Pool)(nil)
	_ drivers.Snapshotter     = (*Pool)(nil)
	_ drivers.SnapshotOpener  = (*Pool)(nil)
	_ drivers.Reverter        = (*Pool)(nil)
	_ drivers.Cloner          = (*Pool)(nil)
	_ drivers.Adopter         = (*Pool)(nil)
	_ drivers.Surveyor        = (*Pool)(nil)
	_ drivers.SnapshotAdopter = (*Pool)(nil)
	_ drivers.UsageReporter   = (*Pool)(nil)
	_ drivers.Measurer        = (*Pool)(nil)
	_ drivers.DiskChecker     = (*Pool)(nil)
	_ drivers.RoleRecorder    = (*Pool)(nil)
	_ drivers.Sender          = (*Pool)(nil)
	_ drivers.Receiver        = (*Pool)(nil)
)

// Open opens the thin pool, and tags it as a Cairn pool on first use. It returns
// cairn.ErrPrecondition if the thin pool belongs to another pool or node, and cairn.ErrUnavailable
// if it is inaccessible.
func Open(ctx context.Context, cfg Config) (*Pool, error) { return openThin(ctx, cfg, nil) }

func openThin(ctx context.Context, cfg Config, files *shareMounts) (*Pool, error) {
	if err := checkName("thin pool", cfg.ThinPool); err != nil {
		return nil, err
	}
	s, err := openStore(ctx, cfg, func(o *op, mustExist bool) error {
		o.files = files
		return o.initThinPool(mustExist)
	})
	if err != nil {
		return nil, fmt.Errorf("thin pool %s/%s: %w", cfg.Group, cfg.ThinPool, err)
	}
	return &Pool{s}, nil
}

func openStore(ctx context.Context, cfg Config, open func(o *op, mustExist bool) error) (*store, error) {
	if err := checkName("volume group", cfg.Group); err != nil {
		return nil, err
	}
	p := &store{
		group: cfg.Group, thin: cfg.ThinPool, poolID: cfg.PoolID, disks: disks{configured: cfg.Disks, sys: "/sys"}, writeTracker: writeTracker{sys: "/sys"},
		log: cmp.Or(cfg.Logger, slog.Default()), runner: cfg.Runner, step: cfg.Step, calls: calls.Calls{Pool: cfg.PoolID},
	}
	if p.runner == nil {
		p.runner = tool.NewMachine()
	}
	if p.step == nil {
		p.step = func(_ string, do func() error) error { return do() }
	}
	_, err := calls.Do(ctx, &p.calls, "", func() (struct{}, error) {
		o := &op{store: p, ctx: ctx}
		if err := open(o, cfg.MustExist); err != nil {
			return struct{}{}, err
		}
		o.loadSnapshotModule()
		return struct{}{}, nil
	})
	if err != nil {
		return nil, calls.Classify(err)
	}
	return p, nil
}

// Calls returns the pool's call tracker.
func (p *store) Calls() *calls.Calls { return &p.calls }

// Close waits for running calls to finish.
func (p *store) Close() error {
	p.calls.Wait()
	return nil
}

func (o *op) initThinPool(mustExist bool) error {
	pool, err := o.queryThinPool()
	if err != nil {
		return err
	}
	owner, holds := pool.tags["pool"], ""
	if err := o.checkPoolOwnerTag(owner); err != nil && (owner != "" || mustExist) {
		return err
	}
	if o.replicaFormat() == cairn.FormatFiles {
		holds = string(cairn.FormatFiles)
	}
	switch {
	case owner != "" && pool.tags["holds"] != holds && holds == "":
		return fmt.Errorf("has been used for file shares, and needs its pool.lvm.filesystem; volumes need their own thin pool: %w", cairn.ErrPrecondition)
	case owner != "" && pool.tags["holds"] != holds:
		return fmt.Errorf("has been used for volumes; file shares need their own thin pool: %w", cairn.ErrPrecondition)
	case pool.Zero != "zero":
		return fmt.Errorf("does not zero new blocks, so volumes could expose old data; run: lvchange --zero y %s: %w", o.lvPath(o.thin), cairn.ErrPrecondition)
	case owner == "":
		if err := o.setTags(&pool.volume, "pool="+string(o.poolID), "holds="+holds); err != nil {
			return err
		}
	}
	if err := o.checkFSTools(); err != nil {
		return err
	}
	return o.recoverAfterRestart()
}

// replicaFormat returns the format of the pool's replicas.
func (s *store) replicaFormat() cairn.Format {
	if s.files != nil {
		return cairn.FormatFiles
	}
	return cairn.FormatBlock
}

// checkPoolOwnerTag returns an error unless the value of the cairn.pool tag is this pool's ID.
func (s *store) checkPoolOwnerTag(owner string) error {
	switch owner {
	case string(s.poolID):
		return nil
	case "":
		return errNoPoolTag
	}
	return fmt.Errorf("%w, not to %s; rejoin as its node, or choose another thin pool or volume group: %w", drivers.OwnerError(owner), s.poolID, cairn.ErrPrecondition)
}

// errNoPoolTag means that the thin pool or volume group is accessible but untagged, so it is not
// the one that was used before.
var errNoPoolTag = fmt.Errorf("has no Cairn pool tag; is it the right volume group?: %w", cairn.ErrUnavailable)
