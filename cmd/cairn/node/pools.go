package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/loops"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/btrfs"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/fence"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/zfs"
	"github.com/cairn-storage/cairn/fsm"
)

// OpenPool opens a pool with one driver. A pool that was used before must be there: without its mark it is a disk that is not
// mounted, and not a new pool. What it returns may be an io.Closer, which is then closed at the end.
type OpenPool func(ctx context.Context, id cairn.PoolID, config PoolConfig, used bool, logger *slog.Logger) (drivers.Pool, error)

// Drivers are the pool drivers of this version, by the name that configurations use.
func Drivers() map[string]OpenPool {
	return map[string]OpenPool{DriverDir: openDir, DriverBtrfs: openBtrfs, DriverLVM: openLVM, DriverZFS: openZFS}
}

// Names of drivers.
const (
	DriverDir   = "dir"
	DriverBtrfs = "btrfs"
	DriverLVM   = "lvm"
	DriverZFS   = "zfs"
)

func openZFS(ctx context.Context, id cairn.PoolID, config PoolConfig, used bool, logger *slog.Logger) (drivers.Pool, error) {
	return zfs.Open(ctx, zfs.Config{
		Dataset: config.ZFS.Dataset, PoolID: id, MustExist: used, Prefix: config.ZFS.Prefix,
		CreateOptions: config.ZFS.Create, Thick: config.ZFS.Thick, Logger: logger,
	})
}

func openLVM(ctx context.Context, id cairn.PoolID, config PoolConfig, used bool, logger *slog.Logger) (drivers.Pool, error) {
	c := lvm.Config{
		Group: config.LVM.VolumeGroup, ThinPool: config.LVM.ThinPool, Disks: config.LVM.Disks, PoolID: id, MustExist: used, Logger: logger,
		FileSystem: config.LVM.FileSystem, Mounts: filepath.Join(mountPoints, string(id)),
	}
	switch {
	case c.ThinPool == "":
		return lvm.OpenThick(ctx, c)
	case c.FileSystem != "":
		return lvm.OpenShares(ctx, c)
	}
	return lvm.Open(ctx, c)
}

// mountPoints is where the file systems of shares are mounted. It is not in the data directory: whoever copies or removes that does not mean
// the users' files.
const mountPoints = "/run/cairn/shares"

func openBtrfs(ctx context.Context, id cairn.PoolID, config PoolConfig, used bool, logger *slog.Logger) (drivers.Pool, error) {
	limit, err := config.maxBytes()
	if err != nil {
		return nil, err
	}
	return btrfs.Open(ctx, btrfs.Config{Path: config.Path, PoolID: id, MustExist: used, MaxBytes: limit, Logger: logger})
}

func openDir(ctx context.Context, id cairn.PoolID, config PoolConfig, used bool, logger *slog.Logger) (drivers.Pool, error) {
	limit, err := config.maxBytes()
	if err != nil {
		return nil, err
	}
	return dir.Open(ctx, dir.Config{Path: config.Path, PoolID: id, MustExist: used, MaxBytes: limit, Logger: logger})
}

// pool is a configured pool with what it is on.
type pool struct {
	config  PoolConfig
	id      cairn.PoolID
	storage *storage
	missing bool // when the actors were started
}

// openPools opens every configured pool. One that was there before and is missing does not keep the others from being served: its
// storage is looked for until it is there. One that is new and cannot be opened stops the server: an operator who has just added it is
// there to read why. The pools are returned with an error, too.
func openPools(ctx context.Context, node cairn.NodeID, config Config, known map[string]OpenPool, logger *slog.Logger) ([]pool, error) {
	var pools []pool
	for _, one := range config.Pools {
		open, ok := known[one.Driver]
		if !ok {
			return pools, fmt.Errorf("pool %q: driver %q: %w", one.Name, one.Driver, cairn.ErrNotSupported)
		}
		used, _, err := PoolUsed(config.DataDir, one.Name)
		if err != nil {
			return pools, fmt.Errorf("pool %q: %w", one.Name, err)
		}
		id, log := cairn.MakePoolID(node, one.Name), logger.With("pool", one.Name)
		pools = append(pools, pool{config: one, id: id, storage: seek(ctx, used, func(ctx context.Context, used bool) (drivers.Pool, error) {
			driver, err := open(ctx, id, one, used, log)
			if err != nil {
				return nil, err
			}
			// failpoint: pool-opened
			err = rememberPool(config.DataDir, one)
			// failpoint: pool-remembered
			if closer, ok := driver.(io.Closer); ok && err != nil {
				err = errors.Join(err, closer.Close())
			}
			return driver, err
		})})
	}
	patience, cancel := context.WithTimeout(ctx, openPatience)
	defer cancel()
	for _, p := range pools {
		select {
		case <-p.storage.looked:
		case <-patience.Done():
		}
		switch why := p.storage.cause(); {
		case p.storage.Missing() == nil:
		case ctx.Err() != nil:
			return pools, ctx.Err()
		case (p.storage.used || patience.Err() != nil) && !mistaken(why):
			logger.Error("pool is missing; the node starts without it and keeps looking for it", "pool", p.config.Name, "error", why)
		default:
			return pools, fmt.Errorf("pool %q: %w", p.config.Name, why)
		}
	}
	return pools, nil
}

// mistaken tells what an operator has to change in the configuration, or a server that runs already, from storage that is missing.
func mistaken(err error) bool {
	for _, mistake := range []error{cairn.ErrInUse, cairn.ErrPrecondition, cairn.ErrInvalid, cairn.ErrUpgrade, cairn.ErrNotSupported} {
		if errors.Is(err, mistake) {
			return true
		}
	}
	return false
}

func closePools(pools []pool) error {
	var failed []error
	for _, p := range pools {
		failed = append(failed, p.storage.close())
	}
	return errors.Join(failed...)
}

// handOver is what the actors get of the pools at the start, and notes which of them were missing then.
func handOver(pools []pool) map[cairn.PoolID]drivers.Pool {
	all := make(map[cairn.PoolID]drivers.Pool, len(pools))
	for i := range pools {
		driver := pools[i].storage.pool()
		_, pools[i].missing = driver.(*storage)
		all[pools[i].id] = driver
	}
	return all
}

// served returns the protocols by which the pool's replicas are served, sorted, and why not by the others of the node.
func served(exporters map[cairn.Protocol]drivers.Exporter, info drivers.Info) (protocols []cairn.Protocol, notes []string) {
	if info.ReadOnly { // placement and promotion skip a pool without protocols
		return nil, nil
	}
	for _, protocol := range slices.Sorted(maps.Keys(exporters)) {
		if info.Layout == drivers.LayoutDevice && protocol.Traits().Format != cairn.FormatBlock {
			notes = append(notes, fmt.Sprintf("serves nothing over %s: the driver has only volumes", protocol))
			continue
		}
		if picky, ok := exporters[protocol].(drivers.PoolChecker); ok {
			if err := picky.CheckPool(info); err != nil {
				notes = append(notes, fmt.Sprintf("serves nothing over %s: %v", protocol, err))
				continue
			}
		}
		protocols = append(protocols, protocol)
	}
	return protocols, notes
}

// missingRow is a pool whose storage is missing, as the cluster is told of it: what it was, old, and what is wrong. old may be nil.
func (p pool) missingRow(nodeName string, old *cairn.Pool, why error) cairn.Pool {
	node, name := p.id.Split()
	row := cairn.Pool{ID: p.id, Node: node, Name: name, Driver: p.config.Driver}
	if old != nil {
		row = *old
	}
	row.ReservedPercent, row.OverSubscriptionPercent = p.config.ReservedPercent, p.config.OverSubscriptionPercent
	row.Fault = cairn.Fault{Code: cairn.FaultPool, Message: fmt.Sprintf(
		"%s; the pool is used again when its disk is back; if the disk is lost: cairn pool replace %s/%s",
		strings.TrimSuffix(why.Error(), ": "+cairn.ErrUnavailable.Error()), nodeName, name)}
	return row
}

// row is the pool as the cluster is told of it.
func (p pool) row(ctx context.Context, exporters map[cairn.Protocol]drivers.Exporter, gates map[cairn.Protocol]*fence.Keeper) (cairn.Pool, error) {
	driver := p.storage.pool()
	info, err := driver.Info(ctx)
	if err != nil {
		return cairn.Pool{}, fmt.Errorf("pool %q: %w", p.config.Name, err)
	}
	node, name := p.id.Split()
	protocols, notes := served(exporters, info)
	info.Notes = append(info.Notes, notes...)
	capabilities := slices.DeleteFunc(drivers.CapabilitiesOf(driver), func(c cairn.Capability) bool { return slices.Contains(info.Lacks, c) })
	for capability, has := range map[cairn.Capability]bool{
		cairn.CapLiveSnapshot: info.AtomicSnapshots, cairn.CapLinkedClone: info.LinkedClones, cairn.CapThick: info.Thick,
	} {
		if has {
			capabilities = append(capabilities, capability)
		}
	}
	slices.Sort(capabilities)
	gated, fit := 0, 0
	for _, protocol := range protocols {
		if gate := gates[protocol]; gate == nil {
			continue
		} else if unfit := gate.Unfit(); unfit != nil {
			info.Notes = append(info.Notes, fmt.Sprintf("no automatic failover over %s: %v", protocol, unfit))
		} else {
			fit++
		}
		gated++
	}
	if gated > 0 && fit == gated {
		capabilities = append(capabilities, cairn.CapFence)
		slices.Sort(capabilities)
	}
	return cairn.Pool{
		ID: p.id, Node: node, Name: name, Driver: p.config.Driver,
		Capabilities:            capabilities,
		Protocols:               protocols,
		Total:                   info.Total,
		ReservedPercent:         p.config.ReservedPercent,
		OverSubscriptionPercent: p.config.OverSubscriptionPercent,
		Notes:                   fsm.FitNotes(info.Notes),
	}, nil
}

// freeInterval is how often free space is measured, by a cluster of the usual patience: telemetry for placement, sent along
// with heartbeats.
const freeInterval = 2 * time.Second

// freeSpace knows how much is free in the node's pools. A pool that does not answer is left out, which placement reads as
// "not known". When a pool has something else to say to the operator it has the node announced again.
type freeSpace struct {
	pools  []pool
	every  time.Duration
	logger *slog.Logger
	again  chan<- struct{}
	loops  *loops.Tracker
	notes  map[cairn.PoolID][]string // of the last measurement

	mu   sync.Mutex
	free map[cairn.PoolID]int64
}

func newFreeSpace(pools []pool, patience int, again chan<- struct{}, tracker *loops.Tracker, logger *slog.Logger) *freeSpace {
	return &freeSpace{
		pools: pools, every: freeInterval * time.Duration(max(1, patience)), logger: logger, again: again, loops: tracker,
		notes: map[cairn.PoolID][]string{}, free: map[cairn.PoolID]int64{},
	}
}

// bytes returns the newest measurement. It does not block.
func (f *freeSpace) bytes() map[cairn.PoolID]int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.free)
}

func (f *freeSpace) measure(ctx context.Context) {
	for _, p := range f.pools {
		ctx, cancel := context.WithTimeout(ctx, f.every)
		done := f.loops.Begin(cairn.LoopID{Loop: cairn.LoopCapacity, Instance: string(p.id)}, 2*f.every)
		info, err := p.storage.pool().Info(ctx)
		done(err)
		cancel()
		f.mu.Lock()
		if err != nil {
			delete(f.free, p.id)
		} else {
			f.free[p.id] = info.Free
		}
		f.mu.Unlock()
		if err == nil {
			f.note(p, info.Notes)
			f.loops.Record(cairn.LoopID{Loop: cairn.LoopPoolCheck, Instance: string(p.id)}, warningsOf(info.Notes))
		}
	}
}

// note tells of notes that were not there at the last measurement, or are gone.
func (f *freeSpace) note(p pool, notes []string) {
	old, known := f.notes[p.id]
	f.notes[p.id] = notes
	if !known || slices.Equal(old, notes) {
		return
	}
	for _, note := range notes {
		if !slices.Contains(old, note) {
			f.logger.Warn("pool has changed", "pool", p.config.Name, "note", note)
		}
	}
	select {
	case f.again <- struct{}{}:
	default: // the next announcement tells of this, too
	}
}

// run measures until the context ends.
func (f *freeSpace) run(ctx context.Context) {
	ticker := time.NewTicker(f.every)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			f.measure(ctx)
		}
	}
}
