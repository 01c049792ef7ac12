package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/fence"
	"github.com/cairn-storage/cairn/internal/block/export"
)

// protocolServer serves one protocol.
type protocolServer struct {
	protocol cairn.Protocol
	setting  *cairn.Setting // nil if the node's file has the section
	exporter drivers.Exporter
	// gate blocks clients when the node's lease expires. Only servers that outlive this process have one.
	gate *fence.FencedExporter
	// table and serve belong to a block server in this process.
	table   *export.Table
	serve   func(context.Context) error
	volumes *volumeServer         // only if that has service addresses
	portal  string                // only for a multipath server
	paths   func() []cairn.RuleID // the attachments that are connected to that server
	start   func(context.Context) // lets Ganesha or Samba start; nil for other servers
	stop    func()                // ends the server's goroutines; set by runProtocol
	// hasLocalDisks is set if the server is a target that can get devices from package localdisk.
	hasLocalDisks bool
}

// protocolSet is what the node serves at one time. It is replaced and never modified.
type protocolSet struct {
	config  Config // the node's file, and the sections of the cluster that are in effect
	servers map[cairn.Protocol]*protocolServer
}

func (s *protocolSet) exporters() map[cairn.Protocol]drivers.Exporter {
	all := make(map[cairn.Protocol]drivers.Exporter)
	for protocol, server := range s.servers {
		all[protocol] = server.exporter
	}
	return all
}

func (s *protocolSet) fences() map[cairn.Protocol]*fence.FencedExporter {
	all := make(map[cairn.Protocol]*fence.FencedExporter)
	for protocol, server := range s.servers {
		if server.gate != nil {
			all[protocol] = server.gate
		}
	}
	return all
}

// volumeServers returns the block servers in this process that have service addresses.
func (s *protocolSet) volumeServers() map[cairn.Protocol]*volumeServer {
	all := make(map[cairn.Protocol]*volumeServer)
	for protocol, server := range s.servers {
		if server.volumes != nil {
			all[protocol] = server.volumes
		}
	}
	return all
}

// addAddressCapabilities marks a pool whose volumes may get a service address.
func (s *protocolSet) addAddressCapabilities(pool *cairn.Pool) {
	for protocol, volumes := range s.volumeServers() {
		if capability := protocol.Traits().AddressCapability; capability != "" && volumes.addresses.Unsupported == nil {
			pool.Capabilities = append(pool.Capabilities, capability)
			slices.Sort(pool.Capabilities)
		}
	}
}

// addLocalDiskCapability marks a pool whose volumes can have a rate limit over iSCSI.
func (s *protocolSet) addLocalDiskCapability(pool *cairn.Pool) {
	if slices.ContainsFunc(pool.Protocols, func(p cairn.Protocol) bool { return s.servers[p] != nil && s.servers[p].hasLocalDisks }) {
		pool.Capabilities = append(pool.Capabilities, cairn.CapLocalDisk)
		slices.Sort(pool.Capabilities)
	}
}

// served returns the protocols that the node serves.
func (n *Node) served() *protocolSet { return n.protocols.Load() }

// setServer records the server of a protocol, or that it has none. config has its section.
func (n *Node) setServer(protocol cairn.Protocol, server *protocolServer, config Config) {
	next := &protocolSet{config: config, servers: make(map[cairn.Protocol]*protocolServer)}
	maps.Copy(next.servers, n.served().servers)
	if next.servers[protocol] = server; server == nil {
		delete(next.servers, protocol)
	}
	n.protocols.Store(next)
}

// openProtocols opens the protocols of the node's file, and those of the cluster that it has saved.
// Only the former can keep the node from starting: the cluster must run for the latter to be corrected.
func (n *Node) openProtocols(ctx context.Context) error {
	for _, protocol := range cairn.SettingProtocols() {
		if n.config.hasSection(string(protocol)) {
			server, err := n.openProtocol(ctx, protocol, n.config)
			if err != nil {
				return err
			}
			n.setServer(protocol, server, n.served().config)
		} else if row := n.settings.Saved(string(protocol)); row != nil {
			if _, err := n.openClusterProtocol(ctx, row); err != nil {
				n.logger.Error("protocol is not served; the node keeps trying", "protocol", protocol, "error", err)
			}
		}
	}
	return nil
}

func (n *Node) openClusterProtocol(ctx context.Context, row *cairn.Setting) (*protocolServer, error) {
	protocol := cairn.Protocol(row.Section)
	config, err := n.served().config.withProtocol(row)
	if err != nil {
		return nil, err
	}
	server, err := n.openProtocol(ctx, protocol, config)
	if err != nil {
		return nil, err
	}
	server.setting = row
	n.setServer(protocol, server, config)
	return server, nil
}

func (n *Node) openProtocol(ctx context.Context, protocol cairn.Protocol, config Config) (*protocolServer, error) {
	switch protocol {
	case cairn.ProtocolNFS:
		exporter, err := n.openNFS(config)
		if err != nil {
			return nil, err
		}
		start := delayStart(exporter)
		gate, err := n.newFencedNFSExporter(ctx, config, exporter)
		if err != nil {
			return nil, errors.Join(err, closeExporter(exporter))
		}
		return &protocolServer{protocol: protocol, exporter: gate, gate: gate, start: start}, nil
	case cairn.ProtocolSMB:
		server, err := n.openSMB(ctx, config)
		return server, prefixError("smb", err)
	}
	if section := config.blockSection(protocol); section != nil {
		return section.open(ctx, n, config)
	}
	return nil, fmt.Errorf("protocol %.40q: is unknown to this version: %w", protocol, cairn.ErrUpgrade)
}

// runProtocol starts the goroutines of a server in group. They run until ctx ends or server.stop is
// called.
func (n *Node) runProtocol(ctx context.Context, group *errgroup.Group, server *protocolServer) {
	ctx, cancel := context.WithCancel(ctx)
	own, ctx := errgroup.WithContext(ctx)
	run := func(loop func(context.Context)) { own.Go(func() error { loop(ctx); return nil }) }
	poll := func(loop cairn.Loop, instance string, check func(context.Context) error) {
		run(func(ctx context.Context) {
			replica.WaitForLogCatchUp(ctx, n.member, announceInterval)
			n.pollLoop(ctx, cairn.LoopID{Loop: loop, Instance: instance}, check)
		})
	}
	name := string(server.protocol)
	if gate := server.gate; gate != nil {
		run(gate.Run)
		run(func(ctx context.Context) { n.republishNodeWhenFenceUsable(ctx, gate) })
		run(func(ctx context.Context) { n.withdrawStaleExportsLoop(ctx, server) })
		poll(cairn.LoopFence, name, func(context.Context) error { return cmp.Or(gate.Err(), n.checkLapses(gate.Addresses())) })
		// This instance causes no handover, because a restart keeps the clients' file handles valid.
		poll(cairn.LoopServe, name+" replies", gate.CheckReplies)
	}
	if server.protocol.Traits().BypassesFilter {
		run(func(ctx context.Context) { n.withdrawStaleExportsLoop(ctx, server) })
	}
	if server.table != nil {
		own.Go(func() error { return server.serve(ctx) })
		run(func(ctx context.Context) { n.loops.WatchFlushes(ctx, server.table.FlushFailures) })
	}
	if server.hasLocalDisks {
		run(func(ctx context.Context) { n.loops.WatchFlushes(ctx, n.localDevices.flushFailures) })
	}
	if server.portal != "" {
		run(n.republishMissingPortal)
		run(n.checkPaths)
	}
	if volumes := server.volumes; volumes != nil {
		run(volumes.addresses.Run)
		poll(cairn.LoopFence, name, func(context.Context) error {
			return cmp.Or(volumes.addresses.Err(), n.checkLapses(volumes.addresses.Addresses))
		})
	}
	stopped := make(chan struct{})
	server.stop = func() {
		cancel()
		<-stopped
		n.loops.RecordResult(cairn.LoopID{Loop: cairn.LoopFence, Instance: name}, nil)
		n.loops.RecordResult(cairn.LoopID{Loop: cairn.LoopServe, Instance: name + " replies"}, nil)
	}
	group.Go(func() error { defer close(stopped); return own.Wait() })
}

// stopProtocol closes the server of a protocol. It returns cairn.ErrInUse, and changes nothing, if
// clients could notice.
func (n *Node) stopProtocol(ctx context.Context, protocol cairn.Protocol) error {
	server := n.served().servers[protocol]
	if server == nil {
		return nil
	}
	v, self := n.member.View(), n.member.Identity().Node
	for share := range v.Shares("") {
		if active := v.Replica(share.Active); share.Protocol == protocol && active != nil && (active.Node == self || protocol.Traits().Forwarded || protocol.Traits().Multipath) {
			return fmt.Errorf("it serves %s: %w", share.Ref(), cairn.ErrInUse)
		}
	}
	if err := n.actor.RetireExporter(ctx, protocol); err != nil {
		return err
	}
	n.setServer(protocol, nil, n.served().config.withoutProtocol(protocol))
	server.stop()
	err := closeExporter(server.exporter)
	if server.gate != nil {
		err = errors.Join(err, server.gate.RemoveGate(ctx))
	}
	return err
}

func closeExporter(exporter drivers.Exporter) error {
	if closer, ok := exporter.(io.Closer); ok {
		return closer.Close()
	}
	return nil
}

// closeOtherServers stops the servers that closeFileServers leaves.
func (n *Node) closeOtherServers() error {
	failed := []error{n.neighbors.Close()}
	for protocol, server := range n.served().servers {
		if !slices.Contains(fileProtocols(), protocol) {
			failed = append(failed, closeExporter(server.exporter))
		}
	}
	return errors.Join(failed...)
}
