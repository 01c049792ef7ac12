// Package lvm keeps volumes as thin logical volumes of LVM 2.03 or newer, in one thin pool of one volume group (Pool), or as thick ones in the
// rest of it (Thick). It runs the tools of LVM and reads nothing but their JSON.
//
// It does not know shares, exporters, clients or nodes, and it never touches a logical volume that does not carry its mark. Tags are the marks:
// the volume group's metadata holds them, and one command changes several of them at once. The layout, with what every operation leaves
// behind when power fails, is in DESIGN.md.
//
//	<group>/<thin pool>             cairn.pool says which pool of which node this is; of thick volumes the group itself has that tag
//	<group>/<replica>               cairn.id and the other tags of a mark; its device is Root
//	<group>/<replica>+<snapshot>    cairn.of and cairn.snapshot; it has a device only while somebody reads it
//	<group>/<replica>+              what takes the place of a replica when it is reverted
//	<group>/<replica>++<number>     a thick volume that was reverted, which is there for its snapshots
//	<group>/<anything else>         not ours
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

// Config is what Open needs to know.
type Config struct {
	// Group is the volume group, and ThinPool the thin pool in it. Both may hold logical volumes of others: they are never touched.
	Group, ThinPool string
	// Disks are those of the volume group, such as /dev/sdb. LVM reads no others. None: they are looked for among the machine's own, which
	// leaves out whatever may be served by this machine or belong to a guest.
	Disks []string
	// FileSystem is what new file shares get, xfs or ext4, and Mounts the directory below which they are mounted. Both are for OpenShares.
	FileSystem, Mounts string
	// PoolID is written on the thin pool when it becomes a pool, and must match ever after.
	PoolID cairn.PoolID
	// MustExist says that the pool has been used before: a thin pool without a mark is then another one and an error, not a new pool.
	MustExist bool
	Logger    *slog.Logger // nil: slog.Default()
	Runner    Runner       // nil: the tools of this machine
	// Step, if set, is called for everything that changes the storage: it names the step, and has it done by calling do. Tests end the
	// driver before or after any step here.
	Step func(name string, do func() error) error
}

// Pool is an open thin pool.
type Pool struct{ *store }

// store is a part of a volume group that is a pool.
//
// Calls that change a replica exclude each other, for as long as their tools run. Those that only look do not wait for them, and share the
// listings of the volume group that they wait for.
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
	devices      devices
	written      written
	files        *files      // nil in a pool of volumes
	hasThinDelta atomic.Bool // its version has been checked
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
	_ drivers.Sender          = (*Pool)(nil)
	_ drivers.Receiver        = (*Pool)(nil)
)

// Open opens the thin pool, and marks it as a pool first if it is not one yet. One that belongs to another pool or node is
// cairn.ErrPrecondition; one that does not answer is cairn.ErrUnavailable.
func Open(ctx context.Context, cfg Config) (*Pool, error) { return openThin(ctx, cfg, nil) }

func openThin(ctx context.Context, cfg Config, files *files) (*Pool, error) {
	if err := checkName("thin pool", cfg.ThinPool); err != nil {
		return nil, err
	}
	s, err := openStore(ctx, cfg, func(o *op, mustExist bool) error {
		o.files = files
		return o.open(mustExist)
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
		group: cfg.Group, thin: cfg.ThinPool, poolID: cfg.PoolID, disks: disks{fixed: cfg.Disks, sys: "/sys"}, written: written{sys: "/sys"},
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

// Calls are those that the pool has been asked for.
func (p *store) Calls() *calls.Calls { return &p.calls }

// Close waits for calls that are still at work.
func (p *store) Close() error {
	p.calls.Wait()
	return nil
}

func (o *op) open(mustExist bool) error {
	pool, err := o.lookAtPool()
	if err != nil {
		return err
	}
	mark, holds := pool.tags["pool"], ""
	if err := o.checkOwner(mark); err != nil && (mark != "" || mustExist) {
		return err
	}
	if o.holds() == cairn.FormatFiles {
		holds = string(cairn.FormatFiles)
	}
	switch {
	case mark != "" && pool.tags["holds"] != holds && holds == "":
		return fmt.Errorf("has been used for file shares, and needs its pool.lvm.filesystem; volumes need their own thin pool: %w", cairn.ErrPrecondition)
	case mark != "" && pool.tags["holds"] != holds:
		return fmt.Errorf("has been used for volumes; file shares need their own thin pool: %w", cairn.ErrPrecondition)
	case pool.Zero != "zero":
		return fmt.Errorf("gives new volumes blocks with old data of others; run: lvchange --zero y %s: %w", o.path(o.thin), cairn.ErrPrecondition)
	case mark == "":
		if err := o.retag(&pool.volume, "pool="+string(o.poolID), "holds="+holds); err != nil {
			return err
		}
	}
	if err := o.checkTools(); err != nil {
		return err
	}
	return o.tidy()
}

// holds is the format of the pool's replicas.
func (s *store) holds() cairn.Format {
	if s.files != nil {
		return cairn.FormatFiles
	}
	return cairn.FormatBlock
}

// checkOwner refuses what another pool, or none, has marked.
func (s *store) checkOwner(mark string) error {
	switch mark {
	case string(s.poolID):
		return nil
	case "":
		return errNoPool
	}
	return fmt.Errorf("belongs to pool %s, not to %s: %w", mark, s.poolID, cairn.ErrPrecondition)
}

// errNoPool: the thin pool, or the volume group, answers, and is not the one that it was.
var errNoPool = fmt.Errorf("carries no mark of a pool; is it the right volume group?: %w", cairn.ErrUnavailable)
