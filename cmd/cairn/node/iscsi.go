package node

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/fence"
	"github.com/cairn-storage/cairn/drivers/iscsi"
	"github.com/cairn-storage/cairn/drivers/lio"
	"github.com/cairn-storage/cairn/drivers/tgt"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// ISCSIConfig says how the node serves volumes over iSCSI. Without it, it does not.
type ISCSIConfig struct {
	Server    string   `toml:"server"`
	Listen    []string `toml:"listen"`
	Interface string   `toml:"interface"`
}

// Servers for iSCSI.
const (
	ISCSILIO = "lio"
	ISCSITgt = "tgt"
)

// clearTimeout bounds how long it takes to withdraw what an earlier process has left with the kernel.
const clearTimeout = 30 * time.Second

func (c *ISCSIConfig) check() error {
	if c.Server != ISCSILIO && c.Server != ISCSITgt {
		return at("iscsi.server", fmt.Errorf("iscsi.server %q: want %s or %s: %w", c.Server, ISCSILIO, ISCSITgt, cairn.ErrInvalid))
	}
	_, err := c.listen()
	return at("iscsi.listen", err)
}

func (c *ISCSIConfig) listen() ([]netip.AddrPort, error) {
	if len(c.Listen) == 0 {
		return []netip.AddrPort{netip.AddrPortFrom(netip.IPv4Unspecified(), iscsi.Port)}, nil
	}
	var all []netip.AddrPort
	for _, text := range c.Listen {
		address, err := netip.ParseAddrPort(text)
		switch {
		case err != nil || address.Port() == 0:
			return nil, fmt.Errorf("iscsi.listen %q: want an IP address with a port, such as 10.0.0.1:3260: %w", text, cairn.ErrInvalid)
		case len(all) > 0 && all[0].Port() != address.Port():
			return nil, fmt.Errorf("iscsi.listen %q: has another port than %s: %w", text, all[0], cairn.ErrInvalid)
		}
		all = append(all, address)
	}
	return all, nil
}

// portals are where hosts are told to go: an address that stands for all is the one that others reach the node by.
func (c *ISCSIConfig) portals(config Config) ([]netip.AddrPort, error) {
	listen, err := c.listen()
	if err != nil {
		return nil, err
	}
	for i, address := range listen {
		if !address.Addr().IsUnspecified() {
			continue
		}
		advertised := config.advertised(config.Listen)
		others, err := netip.ParseAddrPort(advertised)
		if err != nil {
			return nil, fmt.Errorf("listen: has no address that hosts can use, and neither has %q: %w", advertised, cairn.ErrInvalid)
		}
		listen[i] = netip.AddrPortFrom(others.Addr(), address.Port())
	}
	return listen, nil
}

// server is what speaks iSCSI, with the check that nobody else does behind the gate.
func (c *ISCSIConfig) server(ctx context.Context, listen []netip.AddrPort, dataDir string, logger *slog.Logger) (iscsi.Server, func() error, error) {
	if c.Server == ISCSILIO {
		ctx, cancel := context.WithTimeout(ctx, clearTimeout)
		defer cancel()
		server, err := lio.New(ctx, lio.Config{Listen: listen, Logger: logger})
		if err != nil {
			return nil, nil, err
		}
		if dir, err := lio.CreateReservationDir(); err != nil {
			logger.Warn("lio: hosts cannot register for persistent reservations until this directory exists; create it", "directory", dir, "error", err)
		}
		return server, nil, nil
	}
	server, err := tgt.New(tgtConfig(dataDir, listen, logger))
	if err != nil {
		return nil, nil, err
	}
	return server, func() error { return fence.Foreign(listen[0].Port(), server.PID) }, nil
}

func tgtConfig(dataDir string, listen []netip.AddrPort, logger *slog.Logger) tgt.Config {
	return tgt.Config{StateDir: filepath.Join(dataDir, "tgt"), Listen: listen, Logger: logger}
}

// openISCSI makes the exporter, behind a gate: its server is a process of its own, or the kernel.
func (n *Node) openISCSI(ctx context.Context, guard drivers.Guard) error {
	c := n.config.ISCSI
	listen, err := c.listen()
	if err != nil {
		return err
	}
	portals, err := c.portals(n.config)
	if err != nil {
		return err
	}
	server, foreign, err := c.server(ctx, listen, n.config.DataDir, n.logger)
	if err != nil {
		return err
	}
	key := n.member.Identity().ClusterKey
	exporter := iscsi.NewExporter(iscsi.Config{
		Server: server, Portals: portals, Listen: listen, Guard: guard, Logger: n.logger,
		Secrets: func(id cairn.RuleID) string { secret, _ := cairn.AttachmentSecret(key, id); return secret },
	})
	gate, err := keep(ctx, fence.Config{
		Protocol: cairn.ProtocolISCSI, Exporter: exporter, Guard: guard, Logger: n.logger,
		Foreign: foreign,
		Gate:    &fence.Gate{Runner: tool.NewMachine(), Table: gateTable(cairn.ProtocolISCSI), Port: listen[0].Port()},
	}, c.Interface, n.member)
	if err != nil {
		return err
	}
	n.gates[cairn.ProtocolISCSI] = gate
	n.exporters[cairn.ProtocolISCSI] = struct {
		*fence.Keeper
		drivers.Quiescer
	}{gate, exporter}
	return nil
}
