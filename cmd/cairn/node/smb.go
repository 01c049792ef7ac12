package node

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/fence"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// SMBConfig says how the node serves file shares over SMB. Without it, it does not.
type SMBConfig struct {
	Addresses  []string `toml:"addresses"`
	Interface  string   `toml:"interface"`
	Port       uint16   `toml:"port"`
	Encrypt    bool     `toml:"encrypt"`
	IgnoreSize bool     `toml:"ignore_size"`
}

func (c *SMBConfig) check() error { return checkAddresses("smb", c.Addresses) }

func (c *SMBConfig) port() uint16 { return cmp.Or(c.Port, samba.DefaultConfig().Port) }

func (c *SMBConfig) serviceAddresses(config Config) ([]netip.Addr, error) {
	return serviceAddresses("smb", c.Addresses, config.advertised(config.Listen))
}

// openSMB makes the exporter, behind a gate: its server is a process of its own.
func openSMB(ctx context.Context, config Config, guard drivers.Guard, member *cluster.Node, used func(drivers.ExportID) int64, logger *slog.Logger) (*fence.Keeper, error) {
	addresses, err := config.SMB.serviceAddresses(config)
	if err != nil {
		return nil, err
	}
	id := member.Identity()
	own := samba.DefaultConfig()
	own.StateDir, own.ServiceAddresses, own.Port, own.IgnoreSize = filepath.Join(config.DataDir, "samba"), addresses, config.SMB.port(), config.SMB.IgnoreSize
	own.Cluster, own.Encrypt, own.Guard, own.Logger = string(id.Cluster.ID), config.SMB.Encrypt, guard, logger
	own.Used = used
	own.Account = func(rule cairn.AccessRule) (samba.Account, error) {
		password := cairn.LoginPassword(id.ClusterKey, rule.Secret.Salt)
		if !rule.Secret.Matches(password) {
			return samba.Account{}, fmt.Errorf("user %s: has the password of another cluster; remove the rule and add it again: %w", rule.Who, cairn.ErrNotSupported)
		}
		return samba.Account{Name: rule.Initiator, Password: password, UID: rule.UID}, nil
	}
	exporter, err := samba.New(own)
	if err != nil {
		return nil, err
	}
	return keep(ctx, fence.Config{
		Protocol: cairn.ProtocolSMB, Exporter: exporter, Guard: guard, Logger: logger,
		Foreign: func() error { return fence.Foreign(own.Port, exporter.PID) },
		Gate:    &fence.Gate{Runner: tool.NewMachine(), Table: gateTable(cairn.ProtocolSMB), Port: own.Port},
	}, config.SMB.Interface, member)
}
