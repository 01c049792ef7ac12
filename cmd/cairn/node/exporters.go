package node

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/fence"
	"github.com/cairn-storage/cairn/drivers/ganesha"
	"github.com/cairn-storage/cairn/drivers/nfs"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/fileserver/dedicated"
)

// NFSConfig configures NFS exports of file shares. NFS is disabled if the section is absent.
type NFSConfig struct {
	Server      string   `toml:"server"`
	Addresses   []string `toml:"addresses"`
	Root        string   `toml:"root"`
	Squash      string   `toml:"squash"`
	Interface   string   `toml:"interface"`
	ExportsFile string   `toml:"exports_file"`
	Port        uint16   `toml:"port"`
	Grace       string   `toml:"grace"`
	IgnoreSize  bool     `toml:"ignore_size"`
	Subvolumes  bool     `toml:"subvolumes"`
	MaxVersion  string   `toml:"max_version"`
}

// Supported values of nfs.server.
const (
	NFSKernel  = "kernel"
	NFSGanesha = "ganesha"
)

func (c *NFSConfig) validate() error {
	if c.Server != NFSKernel && c.Server != NFSGanesha {
		return wrapWithConfigKey("nfs.server", fmt.Errorf("nfs.server %q: want %s or %s: %w", c.Server, NFSKernel, NFSGanesha, cairn.ErrInvalid))
	}
	if c.Server == NFSKernel && (c.Port != 0 || c.Grace != "" || c.IgnoreSize || c.Subvolumes) {
		return fmt.Errorf("nfs: port, grace, ignore_size and subvolumes are for server = %q: %w", NFSGanesha, cairn.ErrInvalid)
	}
	if c.MaxVersion != "" && c.MaxVersion != "4.1" && c.MaxVersion != "4.2" {
		return wrapWithConfigKey("nfs.max_version", fmt.Errorf("nfs.max_version %.40q: want 4.1 or 4.2: %w", c.MaxVersion, cairn.ErrInvalid))
	}
	if _, err := c.gracePeriod(); err != nil {
		return wrapWithConfigKey("nfs.grace", fmt.Errorf("nfs.grace %q: want a time such as 15s: %w", c.Grace, cairn.ErrInvalid))
	}
	return checkIPAddresses("nfs", c.Addresses)
}

func checkIPAddresses(section string, addresses []string) error {
	for _, address := range addresses {
		if _, err := netip.ParseAddr(address); err != nil {
			return wrapWithConfigKey(section+".addresses", fmt.Errorf("%s.addresses: %q: want an IP address: %w", section, address, cairn.ErrInvalid))
		}
	}
	return nil
}

func (c *NFSConfig) gracePeriod() (time.Duration, error) {
	if c.Grace == "" {
		return 0, nil
	}
	return time.ParseDuration(c.Grace)
}

// parseServiceAddresses parses the IP addresses at which clients reach a protocol's server. If none
// are configured, it returns the node's advertised address.
func parseServiceAddresses(section string, texts []string, advertised string) ([]netip.Addr, error) {
	if len(texts) == 0 {
		host, _, _ := net.SplitHostPort(advertised)
		texts = []string{host}
	}
	var addresses []netip.Addr
	for _, text := range texts {
		address, err := netip.ParseAddr(text)
		if err != nil {
			return nil, fmt.Errorf("%s.addresses: is missing, and %q is not an IP address that clients can use: %w", section, text, cairn.ErrInvalid)
		}
		addresses = append(addresses, address)
	}
	return addresses, nil
}

// openNFS creates the configured NFS exporter.
func (n *Node) openNFS(config Config) (drivers.Exporter, error) {
	c := config.NFS
	if c.Server == NFSKernel {
		settings, err := c.kernelNFSConfig(config)
		if err != nil {
			return nil, err
		}
		settings.Guard, settings.Logger, settings.Runner = n.guard, n.logger, tool.NewMachine()
		exporter, err := nfs.New(settings)
		return exporter, prefixError("nfs", err)
	}
	settings, err := c.ganeshaConfig(config)
	if err != nil {
		return nil, err
	}
	settings.Guard, settings.Logger, settings.OmitsV42 = n.guard, n.logger, n.omitsNFS42
	exporter, err := dedicated.New(settings, filepath.Join(dedicatedNFSRoot, string(n.member.Identity().Node)))
	return exporter, prefixError("nfs", err)
}

// kernelNFSConfig returns the validated exporter settings for the kernel's NFS server.
func (c *NFSConfig) kernelNFSConfig(config Config) (settings nfs.Config, err error) {
	settings = nfs.DefaultConfig()
	if settings.ServiceAddresses, err = parseServiceAddresses("nfs", c.Addresses, config.advertisedAddress(config.Listen)); err != nil {
		return settings, err
	}
	settings.Root, settings.ExportsFile, settings.Squash = cmp.Or(c.Root, settings.Root), cmp.Or(c.ExportsFile, settings.ExportsFile), nfs.Squash(cmp.Or(c.Squash, string(settings.Squash)))
	return settings, prefixError("nfs", settings.Validate())
}

// ganeshaConfig returns the validated settings of the exporter for Ganesha.
func (c *NFSConfig) ganeshaConfig(config Config) (settings ganesha.Config, err error) {
	settings = ganesha.DefaultConfig()
	if settings.ServiceAddresses, err = parseServiceAddresses("nfs", c.Addresses, config.advertisedAddress(config.Listen)); err != nil {
		return settings, err
	}
	settings.StateDir, settings.IgnoreSize, settings.Subvolumes = filepath.Join(config.DataDir, "ganesha"), c.IgnoreSize, c.Subvolumes
	settings.Root, settings.Squash, settings.Port = cmp.Or(c.Root, settings.Root), ganesha.Squash(cmp.Or(c.Squash, string(settings.Squash))), cmp.Or(c.Port, settings.Port)
	grace, err := c.gracePeriod()
	if err != nil {
		return settings, err
	}
	settings.Grace = cmp.Or(grace, settings.Grace)
	return settings, prefixError("nfs", settings.Validate())
}

func (c *NFSConfig) port() uint16 { return cmp.Or(c.Port, ganesha.DefaultConfig().Port) }

// newGate returns the packet filter gate of a protocol. Nodes that clients reach only at a loopback
// address may share a machine, so the names of their tables include the port.
func (c *Config) newGate(protocol cairn.Protocol, port uint16) *fence.Gate {
	table := "cairn_" + string(protocol)
	if address, err := netip.ParseAddrPort(c.clientAddresses()[string(protocol)]); err == nil && address.Addr().IsLoopback() {
		table += fmt.Sprint("_", port)
	}
	return &fence.Gate{Runner: tool.NewMachine(), Table: table, Port: port}
}

// newFencedNFSExporter wraps an NFS exporter with a packet filter that blocks clients when the
// node's lease expires. The filter is needed because the NFS server keeps running if this process
// stops.
func (n *Node) newFencedNFSExporter(ctx context.Context, config Config, exporter drivers.Exporter) (*fence.FencedExporter, error) {
	gate := config.newGate(cairn.ProtocolNFS, config.NFS.port())
	if config.NFS.Server == NFSKernel {
		gate.Ports = fence.KernelPorts
	}
	var checkListener func() error
	if own, ok := exporter.(*dedicated.Exporter); ok {
		checkListener = func() error { return fence.CheckPortOwner(gate.Port, own.PID) }
	}
	keeper, err := n.newFencedExporter(ctx, fence.Config{Protocol: cairn.ProtocolNFS, Exporter: exporter, Foreign: checkListener, Guard: n.guard, Gate: gate, Logger: n.logger}, config.NFS.Interface)
	return keeper, prefixError("nfs", err)
}

// newFencedExporter creates an exporter that blocks clients when the node's lease expires. It first
// fills in the fields of c that are the same for all protocols.
func (n *Node) newFencedExporter(ctx context.Context, c fence.Config, device string) (*fence.FencedExporter, error) {
	c.Addresses = n.newServiceAddresses(device, c.Logger)
	c.Lease = n.member.LeaseLeft
	c.Settle = func(ctx context.Context) error { _, err := n.member.ReadView(ctx); return err }
	return fence.NewFencedExporter(ctx, c)
}

func prefixError(prefix string, err error) error {
	if err != nil {
		return fmt.Errorf("%s: %w", prefix, err)
	}
	return nil
}

// fencerCatchUpTimeout limits how long a starting node waits for the current replicated state
// before it withdraws stale exports. It is multiplied by the cluster's timeout scale.
const fencerCatchUpTimeout = 10 * time.Second

// latePoolTimeout is how long clients of the kernel's NFS server wait for a pool that is missing at
// the start. It is limited, because a waiting NFSv4 client cannot use the node's other shares either.
const latePoolTimeout = 10 * time.Minute

// withdrawStaleExportsLoop withdraws exports that this node is no longer allowed to serve. It first
// waits for the replicated state to catch up. Before that, a restarted process knows none of its
// shares and would withdraw valid exports that the kernel is still serving.
//
// The wait is safe: while the node has no lease, the packet filter blocks all exports that require
// a lease.
func (n *Node) withdrawStaleExportsLoop(ctx context.Context, server *protocolServer) {
	catchUpCtx, cancel := context.WithTimeout(ctx, fencerCatchUpTimeout*time.Duration(max(1, n.member.Identity().Patience)))
	replica.WaitForLogCatchUp(catchUpCtx, n.member, announceInterval)
	cancel()
	fencer := &replica.Fencer{Actor: n.actor, Guard: n.guard, Wake: n.runtime.Wake, Protocols: []cairn.Protocol{server.protocol}}
	if isKernelNFS := server.protocol == cairn.ProtocolNFS && server.start == nil; isKernelNFS {
		fencer.AwaitPoolsUntil = time.Now().Add(latePoolTimeout)
	}
	fencer.Run(ctx)
}
