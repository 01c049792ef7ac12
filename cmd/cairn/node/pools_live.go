package node

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/pools"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/newpool"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/fsm"
)

// livePools holds the pools of a running node. Readers never wait for a change.
type livePools struct {
	drivers map[string]OpenPool
	// shadowed has the added pools that a section of the file replaces. Cairn still mounts their disks.
	shadowed []poolSettings
	// list changes only under Node.publishing. Otherwise a registration could bring back a pool that
	// is being removed.
	list    atomic.Pointer[poolList]
	changes chan func(serving context.Context) // runPools runs one at a time
	// stops holds the functions that stop each pool's background work. Only runPools and its changes
	// use it.
	stops map[cairn.PoolID]func()
}

// poolList is immutable.
type poolList struct {
	open  pools.Set
	added []poolSettings
}

func (l *livePools) current() pools.Set {
	if list := l.list.Load(); list != nil {
		return list.open
	}
	return nil
}

func (l *livePools) added() []poolSettings            { return l.list.Load().added }
func (l *livePools) find(id cairn.PoolID) *pools.Pool { return l.current().Find(id) }

// openPools opens the configured and the added pools. The caller must close them after an error, too.
func (n *Node) openPools(ctx context.Context, node cairn.NodeID, known map[string]OpenPool) error {
	added, shadowed, err := readAddedPools(n.config)
	if err != nil {
		return err
	}
	n.pools.drivers, n.pools.changes, n.pools.stops = known, make(chan func(context.Context)), make(map[cairn.PoolID]func())
	n.pools.shadowed = shadowed
	all := n.config.withPools(added)
	logStorageToolVersions(ctx, Tools(all), tool.NewMachine(), n.logger)
	configs := make([]pools.Config, len(all.Pools))
	for i, one := range all.Pools {
		var storage cairn.PoolStorage
		if j := i - len(n.config.Pools); j >= 0 {
			storage = added[j].Storage
		}
		for _, s := range shadowed {
			if s.Name == one.Name && s.Storage.Location == filepath.Clean(one.Path) {
				storage.UUID = s.Storage.UUID
			}
		}
		if configs[i], err = n.newPoolOpener(one, storage); err != nil {
			return fmt.Errorf("pool %q: %w", one.Name, err)
		}
	}
	open, err := pools.Open(ctx, node, n.config.DataDir, configs, n.logger)
	n.pools.list.Store(&poolList{open, added})
	return err
}

func (n *Node) newPoolOpener(config PoolConfig, storage cairn.PoolStorage) (pools.Config, error) {
	open, ok := n.pools.drivers[config.Driver]
	if !ok {
		return pools.Config{}, fmt.Errorf("driver %q: %w", config.Driver, cairn.ErrNotSupported)
	}
	return pools.Config{
		Name: config.Name, Driver: config.Driver, Path: config.Path, IsAdded: storage.IsAdded,
		Open: func(ctx context.Context, id cairn.PoolID, used bool) (drivers.Pool, error) {
			if storage.UUID != "" {
				if err := newpool.Mount(ctx, tool.NewMachine(), storage.UUID, config.Path); err != nil {
					return nil, err
				}
			}
			return open(ctx, id, config, used, n.logger.With("pool", config.Name))
		},
	}, nil
}

// findPoolSettings returns the settings of a pool, or the zero value if the node has none of that name.
func (n *Node) findPoolSettings(name string) poolSettings {
	if config := n.live.Load().findPool(name); config != nil {
		return config.settings()
	}
	added := n.pools.added()
	if i := slices.IndexFunc(added, func(s poolSettings) bool { return s.Name == name }); i >= 0 {
		return added[i]
	}
	return poolSettings{}
}

// runPools runs the background work of the pools, and the changes to their list, until ctx is done.
func (n *Node) runPools(ctx context.Context) {
	for _, p := range n.pools.current() {
		n.startPool(ctx, p)
	}
	for {
		select {
		case change := <-n.pools.changes:
			change(ctx)
		case <-ctx.Done():
			for _, stop := range n.pools.stops {
				stop()
			}
			return
		}
	}
}

// startPool starts to probe and measure a pool, and waits for its disk if that is missing.
func (n *Node) startPool(ctx context.Context, p *pools.Pool) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { n.core.WatchPool(ctx, p) })
	running.Go(func() { n.meter.RunPool(ctx, p.ID, p.Driver) })
	n.pools.stops[p.ID] = func() { cancel(); running.Wait() }
}

// canPublishPoolStorage reports whether all nodes are known to decode cairn.Pool.Storage. A node
// that has just started may not know the other nodes yet.
func (n *Node) canPublishPoolStorage() bool {
	view := n.member.View()
	return view.Node(n.member.Identity().Node) != nil && view.CommandVersion() >= fsm.AddedPoolsVersion
}

// republishIfPoolStorageDiffers follows a registration that had to omit cairn.Pool.Storage.
func (n *Node) republishIfPoolStorageDiffers() {
	differs := func(p *pools.Pool) bool {
		row := n.member.View().Pool(p.ID)
		return row == nil || row.Storage != n.findPoolSettings(p.Config.Name).Storage
	}
	if n.canPublishPoolStorage() && slices.ContainsFunc(n.pools.current(), differs) {
		n.requestNodeRepublish()
	}
}
