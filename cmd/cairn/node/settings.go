package node

import (
	"cmp"
	"context"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/settings"
	"github.com/cairn-storage/cairn/drivers/ganesha"
	"github.com/cairn-storage/cairn/internal/seal"
)

func (c Config) loadSettings() (*settings.Store, error) {
	var first []cairn.Protocol
	for _, name := range c.FirstProtocols {
		first = append(first, cairn.Protocol(name))
	}
	return settings.Load(c.DataDir, first)
}

// WithClusterProtocols returns the configuration with the protocols that the node has got from its
// cluster.
func (c Config) WithClusterProtocols() (Config, error) {
	store, err := c.loadSettings()
	if err != nil {
		return c, err
	}
	for _, protocol := range cairn.SettingProtocols() {
		if row := store.Saved(string(protocol)); row != nil && !c.hasSection(row.Section) {
			next, err := c.withProtocol(row)
			if err != nil {
				return c, err
			}
			c = next
		}
	}
	return c, nil
}

func (n *Node) openSettings(id *cluster.Identity) {
	var err error
	if n.settings, err = n.config.loadSettings(); err != nil {
		n.logger.Error("the copy of the cluster's settings cannot be read; the node applies them when it has reached the cluster", "error", err)
	}
	n.repositories = &settings.Repositories{
		NodeName: id.Name, Key: seal.Key(id.ClusterKey), Cache: n.config.resticCache(), Store: n.settings, File: settingsFile{&n.config}, Reserved: n.listDataPlaces,
	}
}

// listDataPlaces returns the directories and ZFS datasets that no repository may overlap.
func (n *Node) listDataPlaces() (dirs, datasets []string) {
	dirs = []string{n.config.DataDir, ganesha.DefaultConfig().Root}
	if nfs := n.config.NFS; nfs != nil {
		dirs = append(dirs, nfs.Root)
	}
	for _, pool := range n.config.withPools(n.pools.Added()).Pools {
		if dirs = append(dirs, pool.Path); pool.ZFS != nil {
			datasets = append(datasets, pool.ZFS.Dataset)
		}
	}
	return dirs, datasets
}

// followSettings applies the cluster's settings until ctx ends. The servers that it starts run in group.
func (n *Node) followSettings(ctx context.Context, group *errgroup.Group) {
	id := n.member.Identity()
	reconciler := &settings.Reconciler{
		Node: id.Node, IsFounder: id.Founder != nil, Cluster: n.member, Store: n.settings, File: settingsFile{&n.config}, Servers: settingsServers{n, ctx, group},
		Repositories: n.repositories, RunDeletions: n.runBackupDeletions, RecordResult: n.loops.RecordResult, Logger: n.logger,
	}
	reconciler.Run(ctx)
}

// settingsFile implements settings.File.
type settingsFile struct{ config *Config }

func (f settingsFile) HasSection(section string) bool         { return f.config.hasSection(section) }
func (f settingsFile) CheckOverride(row *cairn.Setting) error { return f.config.checkOverride(row) }

// settingsServers implements settings.Servers.
type settingsServers struct {
	*Node
	serving context.Context // ends the servers, which outlive the attempt that starts them
	group   *errgroup.Group
}

func (s settingsServers) Running(protocol cairn.Protocol) *cairn.Setting {
	if server := s.served().servers[protocol]; server != nil {
		return server.setting
	}
	return nil
}

func (s settingsServers) HasSameEffect(a, b *cairn.Setting) bool { return hasSameEffect(a, b) }

func (s settingsServers) Check(ctx context.Context, row *cairn.Setting) error {
	protocol, running := cairn.Protocol(row.Section), s.served().config
	config, err := running.withProtocol(row)
	if err != nil {
		return err
	}
	return cmp.Or(checkInstalled(ctx, protocol, config), checkPortFree(protocol, config, running), checkPortal(protocol, config), s.checkNFSRoot(protocol, config))
}

func (s settingsServers) CheckInstalled(ctx context.Context, protocol cairn.Protocol) error {
	return checkInstalled(ctx, protocol, s.served().config)
}

func (s settingsServers) ConfigureShareServers(row *cairn.Setting) error {
	return s.setShareServerProtocol(row)
}

func (s settingsServers) Stop(ctx context.Context, protocol cairn.Protocol) error {
	return s.stopProtocol(ctx, protocol)
}

func (s settingsServers) Start(ctx context.Context, row *cairn.Setting) error {
	server, err := s.openClusterProtocol(ctx, row)
	if err != nil {
		return err
	}
	s.actor.SetExporter(server.protocol, s.routedExporter(server))
	s.runProtocol(s.serving, s.group, server)
	s.startFileServerWithExports(s.serving, s.group, server)
	s.waker.Dispatch(nil)
	return nil
}

func (s settingsServers) Register(ctx context.Context) {
	if s.publishNodeAndPools(ctx) != nil {
		s.requestNodeRepublish()
	}
}
