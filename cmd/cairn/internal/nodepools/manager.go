// Package nodepools decides which pools a node has: those of its configuration file, and those that
// commands add and remove while it runs. See DESIGN.md.
package nodepools

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/pools"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/newpool"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/record"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/fsm"
)

// restoreInterval is the delay between attempts to read the cluster's records of the pools.
const restoreInterval = 500 * time.Millisecond

// Host is the server that uses the pools.
type Host interface {
	// OpenDriver must not create a pool that was used before.
	OpenDriver(ctx context.Context, id cairn.PoolID, spec Spec, wasUsed bool) (drivers.Pool, error)
	// ReservedPlaces returns where the kernel's NFS server mounts shares, or "", and the locations of
	// the backup repositories by name.
	ReservedPlaces() (nfsRoot string, repositories map[string]string)
	// SetPool gives a driver to the actors, or withdraws it if it is nil. all has the new set.
	SetPool(id cairn.PoolID, driver drivers.Pool, all pools.Set)
	// WatchPool runs the background work of a pool until ctx is done.
	WatchPool(ctx context.Context, p *pools.Pool)
	// ReadRecords returns the cluster's records of this node's pools. It needs no registration.
	ReadRecords(ctx context.Context) ([]cairn.Pool, error)
	// Register publishes the pools to the cluster, while it holds Manager.Pin.
	Register(ctx context.Context) error
	// RegisterLater repeats Register in the background until it succeeds, and then wakes the actors.
	RegisterLater()
}

// Cluster is the node's member of the cluster.
type Cluster interface {
	Announced() bool
	View() *fsm.View
	ReadView(ctx context.Context) (*fsm.View, error)
	Machine() *fsm.Machine
	Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error)
}

// Manager holds the pools of a running node. Readers never wait for a change.
type Manager struct {
	Node     cairn.NodeID
	NodeName string
	File     File
	Host     Host
	Cluster  Cluster // not needed before Run
	Logger   *slog.Logger

	writer listWriter
	// state changes only under pinned. Otherwise a registration could bring back a pool that is being
	// removed.
	state    atomic.Pointer[state]
	pinned   sync.Mutex
	complete chan struct{}                      // closed when state has all added pools
	changes  chan func(serving context.Context) // Run runs one at a time
	stops    map[cairn.PoolID]func()            // end the work of each pool; only Run and its changes use it
}

// state is immutable.
type state struct {
	open   pools.Set
	listed []Spec // includes the pools that a section of the file replaces
}

// Open opens the configured and the added pools. The caller must close Current after an error, too.
func (m *Manager) Open(ctx context.Context) error {
	m.writer.dataDir, m.writer.writeFile = m.File.DataDir, record.WriteFile
	m.complete, m.changes, m.stops = make(chan struct{}), make(chan func(context.Context)), make(map[cairn.PoolID]func())
	listed, isComplete, err := m.File.readList()
	if errors.Is(err, cairn.ErrCorrupt) {
		m.Logger.Error("added pools are not opened until the node has reached the cluster", "error", err)
		m.writer.isDamaged.Store(true)
	} else if err != nil {
		return err
	}
	if isComplete {
		close(m.complete)
	}
	var configs []pools.Config
	for _, spec := range slices.Concat(m.File.Pools, m.File.withoutShadowed(listed)) {
		if shadowed := findSpec(listed, spec.Name); shadowed.Storage.Location == spec.Storage.Location {
			spec.Storage.UUID = shadowed.Storage.UUID // Nothing else mounts its disk.
		}
		config := m.newPoolConfig(spec)
		if spec == m.File.First {
			// Until it has been opened once, it is created like a new pool of the file.
			if config.IsAdded, _, err = pools.WasOpenedBefore(m.File.DataDir, spec.Name); err != nil {
				return fmt.Errorf("pool %q: %w", spec.Name, err)
			}
			if !config.IsAdded && !isComplete { // It may have been removed.
				listed = slices.DeleteFunc(listed, func(s Spec) bool { return s == spec })
				continue
			}
		}
		configs = append(configs, config)
	}
	open, err := pools.Open(ctx, m.Node, m.File.DataDir, configs, m.Logger)
	m.state.Store(&state{open, listed})
	return err
}

func (m *Manager) newPoolConfig(spec Spec) pools.Config {
	return pools.Config{
		Name: spec.Name, Driver: spec.Driver, Path: spec.Path(), IsAdded: spec.Storage.IsAdded, Logger: m.Logger,
		Mount: func(ctx context.Context) error {
			if spec.Storage.UUID == "" {
				return nil
			}
			return newpool.Mount(ctx, tool.NewMachine(), lvm.LocalDisks, spec.Storage.UUID, spec.Path())
		},
		Replaced: func() { m.recordNewDisk(spec) },
		Open: func(ctx context.Context, id cairn.PoolID, wasUsed bool) (drivers.Pool, error) {
			return m.Host.OpenDriver(ctx, id, spec, wasUsed)
		},
	}
}

// Current returns the node's pools, also those whose disks are missing.
func (m *Manager) Current() pools.Set {
	if s := m.state.Load(); s != nil {
		return s.open
	}
	return nil
}

// Find returns the pool with that ID, or nil.
func (m *Manager) Find(id cairn.PoolID) *pools.Pool { return m.Current().Find(id) }

// Added returns the added pools that no section of the file replaces.
func (m *Manager) Added() []Spec { return m.File.withoutShadowed(m.state.Load().listed) }

// FindSpec returns the settings with which a pool was opened, or the zero value.
func (m *Manager) FindSpec(name string) Spec {
	return findSpec(slices.Concat(m.File.Pools, m.state.Load().listed), name)
}

// CheckList returns an error if the list of added pools was damaged, until the operator has seen that.
func (m *Manager) CheckList(context.Context) error { return m.writer.checkDamage() }

// AwaitComplete waits while an added pool may be absent from Current.
func (m *Manager) AwaitComplete(ctx context.Context) error {
	select {
	case <-m.complete:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("added pools: are not restored from the cluster yet: %w", cairn.ErrUnavailable)
	}
}

// Pin keeps the pools from changing, and excludes other registrations, until release is called. It
// awaits all pools: a registration that lacks one deletes its record, and purges its shares from the
// recycle bin.
func (m *Manager) Pin(ctx context.Context) (release func(), _ error) {
	if err := m.AwaitComplete(ctx); err != nil {
		return nil, err
	}
	m.pinned.Lock()
	return m.pinned.Unlock, nil
}

// Run runs the background work of the pools, and the changes to their list, until ctx is done.
func (m *Manager) Run(ctx context.Context) {
	defer func() {
		for _, stop := range m.stops {
			stop()
		}
	}()
	for _, p := range m.Current() {
		m.watch(ctx, p)
	}
	m.completeList(ctx)
	for {
		select {
		case change := <-m.changes:
			change(ctx)
		case <-ctx.Done():
			return
		}
	}
}

func (m *Manager) watch(ctx context.Context, p *pools.Pool) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { m.Host.WatchPool(ctx, p) })
	m.stops[p.ID] = func() { cancel(); running.Wait() }
}

// startUsing makes opened pools part of the node.
func (m *Manager) startUsing(serving context.Context, opened pools.Set, listed []Spec) {
	next := &state{slices.Concat(m.Current(), opened), listed}
	for id, driver := range opened.Drivers() {
		m.Host.SetPool(id, driver, next.open)
		m.watch(serving, opened.Find(id))
	}
	m.pinned.Lock()
	defer m.pinned.Unlock()
	m.state.Store(next)
}

// completeList returns when the node has all its added pools, or ctx is done.
func (m *Manager) completeList(ctx context.Context) {
	for hasWarned := false; ctx.Err() == nil; {
		select {
		case <-m.complete:
			return
		default:
		}
		err := m.restoreList(ctx)
		if err == nil {
			close(m.complete)
			m.Host.RegisterLater()
			return
		}
		if !hasWarned && ctx.Err() == nil {
			m.Logger.Warn("cannot get the added pools from the cluster yet; retrying", "error", err)
			hasWarned = true
		}
		select {
		case <-time.After(restoreInterval):
		case <-ctx.Done():
		}
	}
}

// restoreList opens the added pools that the cluster knows and the list lacks.
func (m *Manager) restoreList(ctx context.Context) error {
	records, err := m.Host.ReadRecords(ctx)
	if err != nil {
		return err
	}
	old := m.state.Load().listed
	lost := slices.DeleteFunc(m.File.listFromRecords(records), func(s Spec) bool { return findSpec(old, s.Name).Name != "" })
	var configs []pools.Config
	for _, spec := range m.File.withoutShadowed(lost) {
		configs = append(configs, m.newPoolConfig(spec))
		m.Logger.Warn("added pool was absent from the node's list, and is restored from the cluster", "pool", spec.Name, "location", spec.Storage.Location)
	}
	opened, err := pools.Open(ctx, m.Node, m.File.DataDir, configs, m.Logger)
	if err != nil {
		return errors.Join(err, opened.Close())
	}
	listed := slices.Concat(old, lost)
	m.startUsing(ctx, opened, listed)
	if len(lost) == 0 && !m.writer.isDamaged.Load() {
		return nil
	}
	// A full disk must not keep the pools from serving. The next change or start writes the list.
	if err := m.writer.write(listed); err != nil {
		m.Logger.Error("cannot store the restored list of added pools", "error", err)
	}
	return nil
}
