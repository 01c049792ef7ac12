package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/fence"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/internal/seal"
)

// SMBConfig configures SMB exports of file shares. SMB is disabled if the section is absent.
type SMBConfig struct {
	Addresses  []string `toml:"addresses"`
	Interface  string   `toml:"interface"`
	Port       uint16   `toml:"port"`
	Encrypt    bool     `toml:"encrypt"`
	IgnoreSize bool     `toml:"ignore_size"`
	// Domain is nil for a standalone server.
	Domain *SMBDomainConfig `toml:"domain"`
}

func (c *SMBConfig) validate() error {
	if err := checkIPAddresses("smb", c.Addresses); err != nil || c.Domain == nil {
		return err
	}
	return c.Domain.validate()
}

func (c *SMBConfig) port() uint16 { return cmp.Or(c.Port, samba.DefaultConfig().Port) }

func (c *SMBConfig) serviceAddresses(config Config) ([]netip.Addr, error) {
	return parseServiceAddresses("smb", c.Addresses, config.advertisedAddress(config.Listen))
}

// openSMB creates the SMB exporter. Samba is a separate process, so a packet filter must block
// clients when the node's lease expires.
func (n *Node) openSMB(ctx context.Context, config Config) (*protocolServer, error) {
	guard, member, logger := n.guard, n.member, n.logger
	addresses, err := config.SMB.serviceAddresses(config)
	if err != nil {
		return nil, err
	}
	id := member.Identity()
	settings := samba.DefaultConfig()
	settings.StateDir, settings.ServiceAddresses, settings.Port, settings.IgnoreSize = filepath.Join(config.DataDir, "samba"), addresses, config.SMB.port(), config.SMB.IgnoreSize
	settings.Cluster, settings.Encrypt, settings.Guard, settings.Logger = string(id.Cluster.ID), config.SMB.Encrypt, guard, logger
	settings.Used, settings.Account, settings.Warn = n.usedBytes, smbAccountFunc(id.ClusterKey), n.newReplicaResultRecorder(cairn.LoopPermissions)
	settings.WarnOfRecycling = n.newReplicaResultRecorder(cairn.LoopRecycle)
	exporter, err := samba.New(settings)
	if err != nil {
		return nil, err
	}
	start := delayStart(exporter)
	if config.SMB.Domain != nil {
		n.domain = n.openSMBDomain(ctx, exporter, addresses)
	}
	gate, err := n.newFencedExporter(ctx, fence.Config{
		Protocol: cairn.ProtocolSMB, Exporter: exporter, Guard: guard, Logger: logger,
		Foreign: func() error { return fence.CheckPortOwner(settings.Port, exporter.PID) },
		Gate:    config.newGate(cairn.ProtocolSMB, settings.Port),
	}, config.SMB.Interface)
	if err != nil {
		return nil, errors.Join(err, exporter.Close())
	}
	n.samba.Store(exporter)
	return &protocolServer{protocol: cairn.ProtocolSMB, exporter: gate, gate: gate, start: start}, nil
}

// smbAccountFunc returns a function that derives the login of a user rule from the cluster's key.
func smbAccountFunc(clusterKey []byte) func(cairn.AccessRule) (samba.Account, error) {
	return func(rule cairn.AccessRule) (samba.Account, error) {
		account, isValid := samba.Account{Name: rule.Initiator, UID: rule.UID}, true
		var err error
		switch {
		case rule.IsSuspended:
			// A password that no user knows closes the sessions, and access lists still show the name.
			account.Password = cairn.LoginPassword(clusterKey, []byte("password of a suspended login: "+rule.Initiator))
		case rule.Account != "":
			account.NTHash, err = seal.Key(clusterKey).OpenNTHash(rule.NTHash)
		default:
			account.Password, err = seal.Key(clusterKey).OpenLoginSecret(rule.Who, rule.Secret)
			isValid = rule.Secret.Matches(account.Password)
		}
		if err != nil || !isValid {
			return samba.Account{}, fmt.Errorf("user %s: has the password of another cluster; remove the rule and add it again: %w", rule.Who, cairn.ErrNotSupported)
		}
		return account, nil
	}
}
