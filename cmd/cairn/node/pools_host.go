package node

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/pools"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/nodepools"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/fsm"
)

// openPools opens the configured and the added pools. The caller must close them after an error, too.
func (n *Node) openPools(ctx context.Context, id cairn.NodeID, name string, known map[string]OpenPool) error {
	n.pools.Node, n.pools.NodeName, n.pools.File, n.pools.Host, n.pools.Logger = id, name, n.config.poolFile(), poolHost{n, known}, n.logger
	all, _ := n.config.WithAddedPools() // The manager reports the error.
	logStorageToolVersions(ctx, Tools(all), tool.NewMachine(), n.logger)
	return n.pools.Open(ctx)
}

// poolHost implements nodepools.Host.
type poolHost struct {
	*Node
	drivers map[string]OpenPool
}

func (h poolHost) OpenDriver(ctx context.Context, id cairn.PoolID, spec nodepools.Spec, wasUsed bool) (drivers.Pool, error) {
	open, ok := h.drivers[spec.Driver]
	if !ok {
		return nil, fmt.Errorf("driver %q: %w", spec.Driver, cairn.ErrNotSupported)
	}
	config := newPoolConfig(spec)
	if section := h.config.findPool(spec.Name); section != nil {
		config = *section
	}
	return open(ctx, id, config, wasUsed, h.logger.With("pool", spec.Name))
}

func (h poolHost) ReservedPlaces() (nfsRoot string, repositories map[string]string) {
	repositories = make(map[string]string)
	for name, r := range h.repositories.Accepted() {
		repositories[name] = r.Location
	}
	for name, r := range h.config.Backups {
		repositories[name] = r.Repository
	}
	return h.served().config.kernelNFSRoot(), repositories
}

func (h poolHost) SetPool(id cairn.PoolID, driver drivers.Pool, all pools.Set) {
	h.actor.SetPool(id, driver)
	h.free.SetPools(all)
}

func (h poolHost) WatchPool(ctx context.Context, p *pools.Pool) {
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { h.meter.RunPool(ctx, p.ID, p.Driver) })
	h.core.WatchPool(ctx, p)
}

func (h poolHost) ReadRecords(ctx context.Context) (records []cairn.Pool, _ error) {
	id := h.member.Identity()
	if h.member.HasEmptyLog() {
		return id.Pools, nil
	}
	ctx, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	view, err := h.member.ReadView(ctx)
	// No leader contacts a node at a new address before it has registered. Its own log will do, because
	// it waited for each earlier registration to arrive there.
	hasLeader := func() bool { leader, _ := h.member.Leader(); return leader != "" }
	if err != nil && !hasLeader() {
		if known, logErr := h.member.LastKnownView(); !hasLeader() {
			view, err = known, logErr
		}
	}
	if err != nil {
		return nil, err
	}
	for row := range view.PoolsOf(id.Node) {
		if !row.IsLost {
			records = append(records, *row)
		}
	}
	return records, nil
}

func (h poolHost) Register(ctx context.Context) error { return h.publishNodeAndPools(ctx) }
func (h poolHost) RegisterLater()                     { h.core.RepublishAndWake() }

// findPoolSpec is like nodepools.Manager.FindSpec, with the values of a reloaded file.
func (n *Node) findPoolSpec(name string) nodepools.Spec {
	if config := n.live.Load().findPool(name); config != nil {
		return config.spec()
	}
	return n.pools.FindSpec(name)
}

// isDecodedByAll reports whether all nodes are known to decode the fields of a command version. A
// node that has just started may not know the other nodes yet.
func (n *Node) isDecodedByAll(version uint32) bool {
	view := n.member.View()
	return view.Node(n.member.Identity().Node) != nil && view.CommandVersion() >= version
}

// republishIfPoolStorageDiffers follows a registration that had to omit cairn.Pool.Storage.
func (n *Node) republishIfPoolStorageDiffers() {
	differs := func(p *pools.Pool) bool {
		row := n.member.View().Pool(p.ID)
		return row == nil || row.Storage != n.findPoolSpec(p.Config.Name).Storage
	}
	if n.isDecodedByAll(fsm.AddedPoolsVersion) && slices.ContainsFunc(n.pools.Current(), differs) {
		n.requestNodeRepublish()
	}
}

// republishMissingMounts follows a registration that had to omit cairn.Pool.Mount, as before the last
// node is upgraded.
func (n *Node) republishMissingMounts(ctx context.Context) {
	isMissing := func(p *pools.Pool) bool {
		row := n.member.View().Pool(p.ID)
		return row != nil && p.Mount() != "" && row.Mount != p.Mount()
	}
	for pause := time.Second; ; {
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
		if !n.member.Announced() || !n.isDecodedByAll(fsm.PoolMountsVersion) {
			continue
		}
		if !slices.ContainsFunc(n.pools.Current(), isMissing) {
			return
		}
		if err := n.publishPools(ctx); err != nil && ctx.Err() == nil {
			n.logger.Warn("cannot record how the pools are mounted; retrying", "error", err)
		}
		pause = time.Minute
	}
}
