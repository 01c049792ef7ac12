package node

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/actors/shareserver"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/admission"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/fileserver/sandbox"
)

// openShareServers creates the actor of this node's share servers. It returns the node's exporters,
// of which those for NFS and SMB route each export to its server.
//
// A node without the section [share_servers] runs only file servers.
func (n *Node) openShareServers(guard drivers.Guard, ports shareserver.Ports) (*shareserver.Actor, map[cairn.Protocol]drivers.Exporter, error) {
	id, protocols := n.member.Identity(), fileProtocols()
	config := shareserver.Config{
		Node: id.Node, Cluster: n.member, Key: id.ClusterKey, Guard: guard, Ports: ports,
		Wake: func(key actors.Key) { n.runtime.Wake(key) },
		Warn: func(server cairn.ShareServerID, warning error) {
			n.loops.RecordResult(cairn.LoopID{Loop: cairn.LoopDomain, Instance: string(server)}, warning)
		},
		ExportsChanged: func() {
			for _, protocol := range protocols {
				n.actor.InvalidateExports(protocol)
			}
		},
	}
	if err := n.openSandboxHost(&config); err != nil {
		return nil, nil, err
	}
	n.shareServers = shareserver.New(config)
	exporters := make(map[cairn.Protocol]drivers.Exporter)
	for protocol, server := range n.served().servers {
		exporters[protocol] = n.routedExporter(server)
	}
	return n.shareServers, exporters, nil
}

// routedExporter returns the exporter for the replica actor.
func (n *Node) routedExporter(server *protocolServer) drivers.Exporter {
	if slices.Contains(fileProtocols(), server.protocol) {
		return n.shareServers.Router(server.protocol, server.exporter)
	}
	return server.exporter
}

// openSandboxHost creates n.sandboxes, and lets the actor with the given configuration use it.
func (n *Node) openSandboxHost(config *shareserver.Config) error {
	section, id := cmp.Or(n.config.ShareServers, &ShareServersConfig{}), n.member.Identity()
	// This includes a protocol that has failed to start. Open has reported a damaged copy of the settings.
	withCluster, _ := n.config.WithClusterProtocols()
	settings, err := n.config.ShareServers.sandboxConfig(withCluster)
	if err != nil {
		return err
	}
	settings.Cluster, settings.Account, settings.Used = string(id.Cluster.ID), smbAccountFunc(id.ClusterKey), n.usedBytes
	settings.Warn, settings.OmitsV42 = n.loops.RecordResult, n.omitsNFS42
	settings.Lease, settings.Logger = n.member.LeaseLeft, admission.NewRateLimitedLogger(n.logger, "share servers")
	if n.sandboxes, err = sandbox.NewHost(settings); err != nil {
		return err
	}
	config.Support.Networks, config.UnusedDelay, config.RemoveState = n.sandboxes.Networks(), section.unusedDelay(), n.sandboxes.RemoveState
	config.Support.MaxShares, config.Support.MaxSize = section.support()
	config.Start = func(ctx context.Context, spec sandbox.Spec) (shareserver.Sandbox, error) {
		if n.config.ShareServers == nil && spec.Segment.Kind != cairn.SegmentNodes {
			return nil, fmt.Errorf("node %s: its configuration has no section [share_servers]: %w", id.Name, cairn.ErrNotSupported)
		}
		box, err := n.sandboxes.Start(ctx, spec)
		if err != nil {
			return nil, err
		}
		return box, nil
	}
	return nil
}

// setShareServerProtocol gives the values of a protocol to the share servers that start from now on.
func (n *Node) setShareServerProtocol(row *cairn.Setting) error {
	protocol := cairn.Protocol(row.Section)
	if n.sandboxes == nil || !slices.Contains(fileProtocols(), protocol) {
		return nil
	}
	config, err := n.config.withProtocol(row)
	if err != nil {
		return err
	}
	settings, err := config.ShareServers.sandboxConfig(config)
	if err != nil {
		return err
	}
	return n.sandboxes.SetProtocol(protocol, settings)
}

// closeShareServers stops the node's share servers, if it has any.
func (n *Node) closeShareServers() error {
	if n.sandboxes == nil {
		return nil
	}
	return n.sandboxes.Close()
}

// addTenantCapability marks a pool that share servers may export over NFS. Only ZFS and LVM give
// each share a file system of its own, beyond which no forged file handle reaches.
func (c *ShareServersConfig) addTenantCapability(pool *cairn.Pool) {
	// Ganesha cannot tell an LVM share from its snapshots and clones, which have the same UUID.
	if c == nil || pool.Driver == "lvm" && c.NFSServer != NFSKernel {
		return
	}
	if c.AllowSharedFileSystems || pool.Driver == "zfs" || pool.Driver == "lvm" {
		pool.Capabilities = append(pool.Capabilities, cairn.CapTenantNFS)
		slices.Sort(pool.Capabilities)
	}
}
