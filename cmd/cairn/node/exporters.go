package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/fence"
	"github.com/cairn-storage/cairn/drivers/ganesha"
	"github.com/cairn-storage/cairn/drivers/nfs"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// NFSConfig says how the node serves file shares over NFS. Without it, it does not.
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
}

// NFS servers.
const (
	NFSKernel  = "kernel"
	NFSGanesha = "ganesha"
)

func (c *NFSConfig) check() error {
	if c.Server != NFSKernel && c.Server != NFSGanesha {
		return at("nfs.server", fmt.Errorf("nfs.server %q: want %s or %s: %w", c.Server, NFSKernel, NFSGanesha, cairn.ErrInvalid))
	}
	if c.Server == NFSKernel && (c.Port != 0 || c.Grace != "" || c.IgnoreSize || c.Subvolumes) {
		return fmt.Errorf("nfs: port, grace, ignore_size and subvolumes are for server = %q: %w", NFSGanesha, cairn.ErrInvalid)
	}
	if _, err := c.grace(); err != nil {
		return at("nfs.grace", fmt.Errorf("nfs.grace %q: want a time such as 15s: %w", c.Grace, cairn.ErrInvalid))
	}
	return checkAddresses("nfs", c.Addresses)
}

func checkAddresses(section string, addresses []string) error {
	for _, address := range addresses {
		if _, err := netip.ParseAddr(address); err != nil {
			return at(section+".addresses", fmt.Errorf("%s.addresses: %q: want an IP address: %w", section, address, cairn.ErrInvalid))
		}
	}
	return nil
}

func (c *NFSConfig) grace() (time.Duration, error) {
	if c.Grace == "" {
		return 0, nil
	}
	return time.ParseDuration(c.Grace)
}

// serviceAddresses are the configured ones, or the address that others reach the node by.
func serviceAddresses(section string, texts []string, advertised string) ([]netip.Addr, error) {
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

// openNFS makes the exporter that the configuration names, nil if it names none.
func openNFS(config Config, guard drivers.Guard, logger *slog.Logger) (drivers.Exporter, error) {
	c := config.NFS
	if c == nil {
		return nil, nil
	}
	if c.Server == NFSKernel {
		own, err := c.kernelConfig(config)
		if err != nil {
			return nil, err
		}
		own.Guard, own.Logger, own.Runner = guard, logger, tool.NewMachine()
		exporter, err := nfs.New(own)
		return exporter, errIn("nfs", err)
	}
	own, err := c.ganeshaConfig(config)
	if err != nil {
		return nil, err
	}
	own.Guard, own.Logger = guard, logger
	exporter, err := ganesha.New(own)
	return exporter, errIn("nfs", err)
}

// kernelConfig returns the validated settings of the exporter for the kernel's server.
func (c *NFSConfig) kernelConfig(config Config) (own nfs.Config, err error) {
	own = nfs.DefaultConfig()
	if own.ServiceAddresses, err = serviceAddresses("nfs", c.Addresses, config.advertised(config.Listen)); err != nil {
		return own, err
	}
	own.Root, own.ExportsFile, own.Squash = cmp.Or(c.Root, own.Root), cmp.Or(c.ExportsFile, own.ExportsFile), nfs.Squash(cmp.Or(c.Squash, string(own.Squash)))
	return own, errIn("nfs", own.Validate())
}

// ganeshaConfig returns the validated settings of the exporter for Ganesha.
func (c *NFSConfig) ganeshaConfig(config Config) (own ganesha.Config, err error) {
	own = ganesha.DefaultConfig()
	if own.ServiceAddresses, err = serviceAddresses("nfs", c.Addresses, config.advertised(config.Listen)); err != nil {
		return own, err
	}
	own.StateDir, own.IgnoreSize, own.Subvolumes = filepath.Join(config.DataDir, "ganesha"), c.IgnoreSize, c.Subvolumes
	own.Root, own.Squash, own.Port = cmp.Or(c.Root, own.Root), ganesha.Squash(cmp.Or(c.Squash, string(own.Squash))), cmp.Or(c.Port, own.Port)
	grace, err := c.grace()
	if err != nil {
		return own, err
	}
	own.Grace = cmp.Or(grace, own.Grace)
	return own, errIn("nfs", own.Validate())
}

// gateTable is the table of the packet filter that is Cairn's, for the servers of a protocol.
func gateTable(protocol cairn.Protocol) string { return "cairn_" + string(protocol) }

// keepNFS puts the gate before an exporter whose server goes on when this process does not.
func keepNFS(ctx context.Context, config Config, exporter drivers.Exporter, guard drivers.Guard, member *cluster.Node, logger *slog.Logger) (*fence.Keeper, error) {
	tools := tool.NewMachine()
	gate := &fence.Gate{Runner: tools, Table: gateTable(cairn.ProtocolNFS), Port: cmp.Or(config.NFS.Port, ganesha.DefaultConfig().Port)}
	if config.NFS.Server == NFSKernel {
		gate.Ports = fence.KernelPorts
	}
	var foreign func() error
	if own, ok := exporter.(*ganesha.Exporter); ok {
		foreign = func() error { return fence.Foreign(gate.Port, own.PID) }
	}
	keeper, err := keep(ctx, fence.Config{Protocol: cairn.ProtocolNFS, Exporter: exporter, Foreign: foreign, Guard: guard, Gate: gate, Logger: logger}, config.NFS.Interface, member)
	return keeper, errIn("nfs", err)
}

// keep fills in what every gate of the node has.
func keep(ctx context.Context, c fence.Config, device string, member *cluster.Node) (*fence.Keeper, error) {
	c.Addresses = &fence.Addresses{Runner: c.Gate.Runner, Interface: device, Announce: fence.Announce, Logger: c.Logger}
	c.Lease = member.LeaseLeft
	c.Settle = func(ctx context.Context) error { _, err := member.ReadView(ctx); return err }
	return fence.NewKeeper(ctx, c)
}

func errIn(what string, err error) error {
	if err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}

// closeExporters stops what exporters have started themselves. The kernel's server goes on: clients of a share with one
// replica do not notice that Cairn is restarted.
func closeExporters(exporters map[cairn.Protocol]drivers.Exporter) error {
	var failed []error
	for _, exporter := range exporters {
		if closer, ok := exporter.(io.Closer); ok {
			failed = append(failed, closer.Close())
		}
	}
	return errors.Join(failed...)
}

// judgeAfter is how long a node that has just started may take to learn what it may serve, times the cluster's patience.
const judgeAfter = 10 * time.Second

// fence takes away what may not be served here any more. A process that has just started knows none of its shares yet: it would take those that the kernel
// goes on serving away from their clients. What needs a lease is behind a gate meanwhile, which only a lease opens.
func (n *Node) fence(ctx context.Context) {
	known, cancel := context.WithTimeout(ctx, judgeAfter*time.Duration(max(1, n.member.Identity().Patience)))
	replica.CatchUp(known, n.member, announceInterval)
	cancel()
	n.fencer.Run(ctx)
}
